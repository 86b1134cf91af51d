"""Closes the log of this node when it cannot continue, and begins a new one."""

from __future__ import annotations

from mesh.protocol.effects import Head
from mesh.protocol.facts import LogRenewed, StateLost
from mesh.state.base import records
from mesh.state.replica.actions import Actions, Discard, Rebuild, Refuse, Tell, TransactionEnd, Write
from mesh.state.replica.log import Log
from mesh.state.replica.state import SpaceState
from mesh.transport.identity import Origin


def take_back(state: SpaceState, fault: str, reason: str, to: Head | None = None) -> Actions:
    """Forget local writes that are not durable, or all after ``to``; say so to everyone who waits."""
    yield TransactionEnd("take back")
    log = state.own
    first, last = log.saved.seq + 1, state.doc.clock.get(log.actor, 0)
    yield Discard()
    log.fall(log.saved if to is None else min(log.saved, to))
    yield from renew(state, reason)
    if last >= first:
        yield Write([], [records.cut_from(log.slot, first)])
    yield Rebuild()
    if last >= first:
        yield Tell(StateLost(state.title, first, last, fault))
    yield Refuse(fault, first, last)


def seen(state: SpaceState, origin: Origin, seq: int) -> Actions:
    """A peer holds ``seq`` of one of our logs. Nothing leaves us before it is durable, so if that is more than we have
    on disk, this disk is an older one (a restored backup): go on in a new log."""
    if origin == state.own.slot.origin and seq > state.own.saved.seq:
        reason = "peers hold more of it than this disk"
        yield from take_back(state, "peers hold more of this log than this disk", reason)


def renew(state: SpaceState, reason: str) -> Actions:
    """Write to a new log from now on."""
    old = state.own.slot.origin
    yield from _begin(state)
    state.doc.renew(state.own.actor)
    yield Tell(LogRenewed(old, state.own.slot.origin, reason))


def broke(state: SpaceState, reason: str) -> Actions:
    """The log fell on this disk, not elsewhere: written on from there it would get a second history."""
    log = state.own
    first, last = log.head.seq + 1, state.doc.clock.get(log.actor, 0)
    yield from renew(state, reason)
    yield Refuse(reason, first, last)


def closed(state: SpaceState, reason: str) -> Actions:
    """The log was closed, so the document takes no more writes: go on in a new one, on what base and heads say.
    Whatever was not signed yet goes too."""
    log = state.own
    first, last = log.head.seq + 1, state.doc.clock.get(log.actor, 0)
    yield Discard()
    yield from _begin(state)
    yield Rebuild()
    yield Tell(LogRenewed(log.slot.origin, state.own.slot.origin, reason))
    yield Refuse(reason, first, last)


def _begin(state: SpaceState) -> Actions:
    """That the old log agrees with no peer's yet outlives a restart."""
    log = state.own
    if log.unchecked and log.slot.origin not in state.apart:
        state.apart.add(log.slot.origin)
        yield Write([(records.APART, log.key, b"")])
    state.own = state.log(state.new_origin())


def settle(state: SpaceState, log: Log) -> Actions:
    """This log of ours is the others' history, as far as it is here. On disk before what rests on it leaves."""
    if log.unchecked and (cuts := log.unchecked.on_checked()):
        yield Write([], cuts)
    log.unchecked = None
    state.doubted.pop(log.slot.origin, None)
    if log.slot.origin in state.apart:
        state.apart.remove(log.slot.origin)
        yield Write([], [(records.APART, log.key, log.key + b"\0")])
