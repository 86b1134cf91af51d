"""Saves the histories of a forked log, called its branches: the node with that key repeats each in a log of its own.

A data directory that was copied forks its log without knowing it. If members accept both histories before they meet,
all drop both (``forks.py``), although every write in them is honest. So a member keeps the frames that it drops, and
the members pass them on until the writer has repeated them. The disk that wrote a branch may be gone by then.

The new log of a branch is named after the branch's first frame, and has one operation for each of the branch. Any
member can therefore see how much is repeated, and nothing else records that. A repetition can be resumed after a crash,
on another disk, or when a member brings more of the branch, and still counts each write once.
"""

import contextlib
from collections.abc import Iterator
from typing import NamedTuple

from gossamer.crdt import Change, CrdtError, LogClosed
from gossamer.crdt.engine.rebase import Rebase
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.state.base import records
from gossamer.mesh.state.replica.logs import rejected_writes, repetition
from gossamer.mesh.state.replica.model.actions import (
    Actions,
    Deciding,
    OfferFrame,
    Pause,
    RestartConfirms,
    SendToHolders,
    Start,
    TransactionEnd,
    Write,
)
from gossamer.mesh.state.replica.model.log import BOTTOM, Log
from gossamer.mesh.state.replica.model.replay import changes_of, missing_cause
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.transport.base import SECOND, Put, StorageFault
from gossamer.transport.frame import SignedFrame
from gossamer.transport.identity import LOG_BYTES, Origin

PREFIX_BYTES = 4  # this much of a log's id names the right under which it is written (``rights.py``)
RECEIVED_BYTES_MAX = 64 << 20  # for one space; they are in memory too. Further frames stay with their sender
GATHER_NS = SECOND // 10  # frames arrive in a stream, and a branch is converted from its beginning each time
PAUSE_NS_MAX = 5 * SECOND  # between attempts to repeat a branch whose dependencies are missing
FORKED = "another copy of this data directory has written to the same log"


class Branch(NamedTuple):
    """A chain of dropped frames, and the log that repeats them."""

    origin: Origin
    frames: list[SignedFrame]

    @classmethod
    def at(cls, frame: SignedFrame) -> Branch:
        log = (frame.origin.log[:PREFIX_BYTES] + frame.digest)[:LOG_BYTES]
        return cls(Origin.of(frame.origin.node, log), [frame])

    @property
    def offset(self) -> int:
        """The difference between an operation's sequence numbers in the forked log and in the new one."""
        return self.frames[0].first - 1

    def repeated(self, state: SpaceState) -> int:
        """Return how far the branch is repeated, as a sequence number of the forked log."""
        log = state.logs.get(self.origin)
        return self.offset + (0 if log is None else log.head.seq)


def enter(state: SpaceState, frames: list[SignedFrame]) -> list[Put]:
    """Keep ``frames``, which a fork has dropped. Returns the records to commit."""
    for frame in frames:
        state.forks.keep(frame)
    return [(records.BRANCHES, _key(state, frame), frame.raw) for frame in frames]


def _key(state: SpaceState, frame: SignedFrame) -> bytes:
    return state.key + frame.origin + frame.digest


def is_new(state: SpaceState, frame: SignedFrame) -> bool:
    """Whether to keep ``frame``, which lies beyond the fork of its log."""
    kept = state.forks.dropped.get(frame.origin, {})
    return frame.digest not in kept and state.forks.dropped_bytes < RECEIVED_BYTES_MAX


def on_frame(state: SpaceState, frame: SignedFrame) -> Actions:
    """Keep a verified frame that lies beyond the fork of its log."""
    if is_new(state, frame):
        yield Write(enter(state, [frame]))
        if frame.origin not in state.forks.gathering:
            state.forks.gathering.add(frame.origin)
            yield Pause(GATHER_NS)
            state.forks.gathering.remove(frame.origin)
            yield from _pass_on(state, frame.origin)


def _pass_on(state: SpaceState, origin: Origin) -> Actions:
    if origin.node == state.node:
        yield from repeat(state)
        return
    with contextlib.suppress(StorageFault):  # the next clean-up tries again
        if origin in state.forks.proofs and not _is_repeated(state, state.log(origin)):
            yield SendToHolders(state.forks.proofs[origin])  # a member answers a proof by asking for the branches


def frames_after(state: SpaceState, origin: Origin, after: int) -> list[SignedFrame]:
    """Return the dropped frames of a log that end after ``after``, in the order of their ends."""
    frames = state.forks.dropped.get(origin, {}).values()
    return sorted((frame for frame in frames if frame.last > after), key=lambda frame: (frame.last, frame.digest))


def _branches(state: SpaceState, log: Log) -> Iterator[Branch]:
    """Divide the dropped frames that continue ``log`` into branches. Raises ``StorageFault``.

    A branch may fork again. One history then continues it, and each other one is a further branch.
    """
    following: dict[tuple[int, bytes], list[SignedFrame]] = {}
    for frame in frames_after(state, log.slot.origin, log.head.seq):
        following.setdefault((frame.first - 1, frame.previous), []).append(frame)
    firsts = following.pop((log.head.seq, log.head.hash), [])
    while firsts:
        branch = Branch.at(firsts.pop())
        while nexts := following.pop((branch.frames[-1].last, branch.frames[-1].digest), []):
            chosen = next((frame for frame in nexts if _continues(state, branch, frame)), None)
            firsts += (frame for frame in nexts if frame is not chosen)
            if chosen is not None:
                branch.frames.append(chosen)
        yield branch


def _continues(state: SpaceState, branch: Branch, frame: SignedFrame) -> bool:
    """Whether the log of ``branch`` is the one that has repeated ``frame``, or that may do so."""
    if Branch.at(frame).origin in state.logs:
        return False
    if frame.first > branch.repeated(state):
        return True
    held = state.logs[branch.origin].frame_over(state.disk, frame.first - branch.offset)
    return held is None or held.hlc == frame.hlc


def _is_repeated(state: SpaceState, log: Log) -> bool:
    """Whether all dropped frames of ``log`` are repeated. Raises ``StorageFault``."""
    done = sum(frame.last <= branch.repeated(state) for branch in _branches(state, log) for frame in branch.frames)
    return done == len(frames_after(state, log.slot.origin, log.head.seq))


def clean_up(state: SpaceState) -> Actions:
    """Delete the frames of each forked log whose branches are all repeated, and offer the others again."""
    for origin in [origin for origin in state.forks.dropped if origin not in state.forks.gathering]:
        with contextlib.suppress(StorageFault):  # the next round tries again
            if _is_repeated(state, state.log(origin)):
                state.forks.forget(origin)
                key = state.key + origin
                yield Write([], [(records.BRANCHES, key, records.after_prefix(key))])
            else:
                yield Start(_pass_on(state, origin))


def repeat(state: SpaceState) -> Actions:
    """Repeat the branches of this node's logs. If some have to wait, this continues until they are repeated too."""
    if all(origin.node != state.node for origin in state.forks.dropped):
        return
    attempt = object()
    state.forks.attempt = attempt  # an earlier call that still waits ends
    pause_ns = GATHER_NS
    while state.forks.attempt is attempt:
        yield TransactionEnd(attempt)
        with contextlib.suppress(StorageFault):
            if not state.rebuild.is_stale and (yield from _repeat_all(state)):
                state.forks.attempt = None
                return
        yield Pause(pause_ns)
        pause_ns = min(2 * pause_ns, PAUSE_NS_MAX)


def _repeat_all(state: SpaceState) -> Deciding[bool]:
    """Repeat what can be repeated now, and return whether that is all."""
    is_complete = True
    for log in [state.log(origin) for origin in state.forks.dropped if origin.node == state.node]:
        is_complete &= log.head.seq + 1 >= log.fork
        for branch in _branches(state, log):
            if branch.repeated(state) < branch.frames[-1].last:
                with contextlib.suppress(CrdtError):  # a newer version or a bug wrote it
                    yield from _repeat_branch(state, log, branch)
                is_complete &= branch.repeated(state) >= branch.frames[-1].last
    return is_complete


def _repeat_branch(state: SpaceState, log: Log, branch: Branch) -> Actions:
    """Append to the log of ``branch`` what it lacks, up to the first frame whose dependencies are missing."""
    rebase = Rebase(state.doc, str(branch.origin), {log.actor: branch.offset}, is_reproducible=True)
    repeated = branch.repeated(state)
    previous = state.logs[branch.origin].head.hash if repeated > branch.offset else BOTTOM.hash
    frames: list[SignedFrame] = []
    rejected: list[SignedFrame] = []
    for frame in branch.frames:
        if missing_cause(changes_of(frame, log.actor, state.dropped), state.seqs) is not None:
            break
        changes: list[Change] = []
        for change in changes_of(frame, log.actor, {}):
            if not repetition.is_repeatable(state):
                rebase.skip(change)
            elif (converted := rebase.repeat(change)) is not None:
                changes += [*converted, *rebase.pad(change)]
                continue
            changes += rebase.pad(change)
            if change.seq > repeated:
                rejected.append(repetition.sign(state, frame.origin, [change], frame.previous))
        missing = [change for change in changes if change.seq + branch.offset > repeated]
        for new in repetition.sign_all(state, branch.origin, missing, previous):
            frames.append(new)
            previous = new.digest

    if rejected:
        yield Write(rejected_writes.enter(state, rejected))
        yield from rejected_writes.report(state, rejected, f"{FORKED}; {repetition.NOT_REPEATABLE}")
    # These frames may be sent before they are on disk. After a crash, the same ones are signed again.
    state.forks.repeating.add(branch.origin)
    for new in frames:
        yield OfferFrame(new, None)
    if beyond := state.doc.overtaken:  # this node had closed the log before a member brought the rest of the branch
        with contextlib.suppress(MeshError, LogClosed):  # garbage collection tries again
            state.doc.retire(*beyond)
    if frames:
        yield RestartConfirms()
