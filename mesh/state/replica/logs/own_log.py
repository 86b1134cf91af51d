"""Ends the log of this node when it cannot continue, and begins a new one.

A log that has lost operations is never continued. A peer may have them, and other operations with the same sequence
numbers would be a fork.
"""

from gossamer.mesh.protocol.facts import LogRenewed, StateLost
from gossamer.mesh.state.base import records
from gossamer.mesh.state.replica.model.actions import (
    Actions,
    Discard,
    EmitFact,
    FailWrites,
    Pause,
    Rebuild,
    Retry,
    SaveOwnFrames,
    Seal,
    Start,
    TransactionEnd,
    Write,
)
from gossamer.mesh.state.replica.model.log import Log
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.transport.identity import Origin


def take_back(state: SpaceState, fault: str, reason: str) -> Actions:
    """Undo the local writes that are not on disk. Every waiting ``flush`` fails.

    Writing continues in a new log. ``fault`` is the text for the errors and for ``StateLost``, and ``reason`` is the
    text for ``LogRenewed``.
    """
    yield TransactionEnd("take back")
    log = state.own
    safe = max(log.saved, log.queued)
    first = safe.seq + 1
    last = state.doc.clock.get(log.actor, 0)
    yield Discard()
    state.truncate(log, safe)
    yield from renew(state, reason)
    if last >= first:
        yield Write([], [records.range_from(log.slot, first)])
    yield Rebuild()
    if last >= first:
        yield EmitFact(StateLost(state.title, first, last, fault))
    yield FailWrites(fault, first, last)


def on_peer_head(state: SpaceState, origin: Origin, seq: int) -> Actions:
    """Begin a new log if a peer has the current one up to ``seq``, and this disk does not."""
    # A frame is sent only after it is on disk, so this disk must be an older copy.
    log = state.own
    if origin != log.slot.origin or seq <= log.saved.seq:
        return
    reason = "peers hold more of it than this disk"
    if not log.unchecked:
        yield from take_back(state, "peers hold more of this log than this disk", reason)
        return
    # The log is about to be disputed, after which its latest writes are repeated with all others (``backup.py``).
    yield TransactionEnd("older copy")
    if log is state.own:
        yield Seal()
        yield from save_unsaved(state)
        yield from renew(state, reason)


def save_unsaved(state: SpaceState) -> Actions:
    """Make sure that the frames of the current log reach the disk, even if that log ends before their commit."""
    if state.own.unsaved:
        yield SaveOwnFrames(state.own)


def renew(state: SpaceState, reason: str) -> Actions:
    """Write to a new log from now on."""
    old = state.own.slot.origin
    yield from begin(state, state.new_origin())
    state.doc.renew(state.own.actor)
    yield EmitFact(LogRenewed(old, state.own.slot.origin, reason))


def on_damaged(state: SpaceState, reason: str) -> Actions:
    """Begin a new log after damage has truncated the current one."""
    log = state.own
    first = log.head.seq + 1
    last = state.doc.clock.get(log.actor, 0)
    yield from renew(state, reason)
    yield FailWrites(reason, first, last)


def on_closed(state: SpaceState, reason: str) -> Actions:
    """Begin a new log after the current one was closed. Unsigned writes are discarded, and the document is rebuilt."""
    log = state.own
    first = log.head.seq + 1
    last = state.doc.clock.get(log.actor, 0)
    yield Discard()
    yield from begin(state, state.new_origin())
    yield Rebuild()
    yield EmitFact(LogRenewed(log.slot.origin, state.own.slot.origin, reason))
    yield FailWrites(reason, first, last)


def begin(state: SpaceState, origin: Origin) -> Actions:
    """Switch to a new log. If the old one is unchecked, record that, so that it is still checked after a restart."""
    log = state.own
    state.backup.ended.add(log.slot.origin)
    if log.unchecked and log.slot.origin not in state.backup.apart:
        state.backup.apart.add(log.slot.origin)
        yield Write([(records.APART, log.key, b"")])
    state.own = state.log(origin)


def mark_checked(state: SpaceState, log: Log) -> Actions:
    """Record that an own log agrees with the history of the mesh, which ends any dispute about it."""
    if log.unchecked and (deletes := log.unchecked.on_checked()):
        yield Write([], deletes)
    log.unchecked = None
    yield from end_dispute(state, log.slot.origin)
    if log.slot.origin in state.backup.apart:
        state.backup.apart.remove(log.slot.origin)
        yield Write([], [(records.APART, log.key, log.key + b"\0")])


def end_dispute(state: SpaceState, origin: Origin) -> Actions:
    if state.backup.disputed.pop(origin, None) is not None:
        yield Start(_resume_blocked(state))


def _resume_blocked(state: SpaceState) -> Actions:
    """Apply the frames that have waited for the end of a dispute. The caller may be applying another one just now."""
    yield Pause(0)
    yield TransactionEnd("dispute")
    yield Retry(state.early.unblock())
