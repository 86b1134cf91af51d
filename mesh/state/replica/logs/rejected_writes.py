"""Keeps the writes of this node that the mesh can never accept, for ``space.rejected_writes()``.

Writes are rejected if they lie beyond a retirement or the end of a right, or if they were made on a copied
directory and cannot be repeated (``repetition.py``).

Writes behind a damaged record are listed too, since they cannot be applied unless a peer has that record. The frames
stay on disk until the program clears them.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

import msgspec

from gossamer.crdt import CrdtError
from gossamer.crdt.core.causal import Op
from gossamer.crdt.core.hlc import LOGICAL_BITS
from gossamer.crdt.core.path import Step, as_steps
from gossamer.mesh.protocol.effects import Slot
from gossamer.mesh.protocol.facts import WritesLost
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk import pieces
from gossamer.mesh.state.replica.model.actions import Actions, EmitFact, FailConfirms, Write
from gossamer.mesh.state.replica.model.log import Log
from gossamer.mesh.state.replica.model.replay import changes_of
from gossamer.mesh.state.replica.model.snapshot import load
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.trust.statements import is_own_space
from gossamer.transport.base import Put
from gossamer.transport.frame import SignedFrame, parse

REMEDY = "space.rejected_writes() lists them; write again what still matters, then space.clear_rejected_writes()"


@dataclass(frozen=True, slots=True)
class LostWrite:
    """One operation of this node that could not be merged, as ``space.rejected_writes()`` returns it.

    ``origin`` and ``seq`` identify the operation. ``at_ms`` is the writer's wall-clock time, in milliseconds
    since 1970. ``path`` is the place that was written; an object in a list is named by the actor that inserted it, that
    operation's number, and the offset within it.

    ``type`` is the type of the value, or "" for the deletion of a key. ``act`` is the name of the operation. ``fields``
    has its arguments, such as ``{"amount": 3}`` for an increment or ``{"value": "x"}`` for a write to a register.

    If a copied directory has compacted its writes, one entry stands for them all. Its ``act`` is "snapshot", its
    ``path`` is empty, and ``fields["value"]`` is the value that the whole space had on this node.
    """

    origin: str
    seq: int
    at_ms: int
    path: tuple[Step, ...]
    type: str
    act: str
    fields: dict[str, Any]


def keep(state: SpaceState, slot: Slot, frames: Iterable[SignedFrame], reason: str) -> Actions:
    """Move ``frames`` from their log to the rejected writes in one commit, and report them."""
    taken = list(frames)
    if not taken:
        return
    yield Write(
        enter(state, taken),
        [(records.FRAMES, records.frame_key(slot, frame.last), records.frame_key(slot, frame.last + 1))
         for frame in taken],
    )  # fmt: skip
    yield from report(state, taken, reason)


def enter(state: SpaceState, frames: list[SignedFrame]) -> list[Put]:
    """Count ``frames``, which are of one log, as rejected. Returns the records to commit with their removal."""
    slot = Slot(state.name, frames[0].origin)
    state.rejected.own_logs.add(slot.origin)
    state.rejected.recent.update(frame.digest for frame in frames)
    return [*((records.LOST, records.frame_key(slot, frame.last), frame.raw) for frame in frames), *_unreported(state)]


def report(state: SpaceState, frames: list[SignedFrame], reason: str) -> Actions:
    """Report the rejected ``frames`` of one log by an event, and to ``confirm``."""
    yield _loss_report(state, Slot(state.name, frames[0].origin), frames, reason)
    if _unreported(state):
        yield FailConfirms()


def _unreported(state: SpaceState) -> list[Put]:
    """Return the record that makes ``confirm`` raise, also after a restart. Extensions handle the event instead."""
    return [] if is_own_space(state.title) else [(records.HINTS, records.unreported_key(state.name), b"")]


def keep_document(state: SpaceState, log: Log, reason: str) -> Actions:
    """The rejected frames of ``log`` were compacted. Replace the space on disk by its document, and report it."""
    parts, head = pieces.split(records.UNDONE, log.key, state.doc.snapshot(), state.host.entropy)
    # In one commit, or a crash could leave the base without the records that show it to be another history.
    # The document reads its blocks until it is replaced.
    of_blocks = (records.BLOCKS, records.DELTAS, records.SPARE)
    spare = (*records.REJECTED, *of_blocks, records.FORKS, records.BRANCHES, records.ENDS, records.HINTS)
    yield Write([*parts, head, *_unreported(state)], records.stream_ranges(state.name, spare=spare))
    first = log.unchecked.shared + 1 if log.unchecked else 1
    text = f"{reason}; these writes were compacted, so one entry has the former value of the space; {REMEDY}"
    yield EmitFact(WritesLost(state.title, log.slot.origin, min(first, log.floor.seq), log.head.seq, text))
    if _unreported(state):
        yield FailConfirms()


def on_accepted(state: SpaceState, slot: Slot, frame: SignedFrame) -> Actions:
    """Remove ``frame`` from the rejected writes if it is among them, because the mesh has accepted it after all."""
    key = records.frame_key(slot, frame.last)
    is_recent = frame.digest in state.rejected.recent  # perhaps it is not on disk yet
    if is_recent or (slot.origin in state.rejected.own_logs and state.disk.get(records.LOST, key) == frame.raw):
        state.rejected.recent.discard(frame.digest)
        yield Write([], [(records.LOST, key, key + b"\0")])


def _loss_report(state: SpaceState, slot: Slot, frames: list[SignedFrame], reason: str) -> EmitFact:
    return EmitFact(WritesLost(state.title, slot.origin, frames[0].first, frames[-1].last, f"{reason}; {REMEDY}"))


def report_stuck(state: SpaceState, frames: list[SignedFrame]) -> Actions:
    """Report the own ``frames`` that lie behind a damaged record. They are lost unless a peer has that record."""
    for origin, log in state.logs.items():
        behind = (frame for frame in frames if frame.origin == origin and frame.first > log.head.seq)
        waiting = sorted(behind, key=lambda frame: frame.first)
        if waiting and origin.node == state.node:
            hole = f"operations {log.head.seq + 1} to {waiting[0].first - 1} are"
            if waiting[0].first == log.head.seq + 1:
                hole = "their dependencies are"
            reason = f"{hole} damaged on this disk; these writes wait until a peer supplies the missing ones"
            yield _loss_report(state, log.slot, waiting, reason)


def writes(state: SpaceState) -> list[LostWrite]:
    """Return the rejected writes, and then those that wait behind a damaged record. Raises ``StorageFault``."""
    kept = (parse(raw) for _, raw in state.disk.scan(records.LOST, state.key, records.after_prefix(state.key)))
    found = list(_documents(state))
    for frame in (*kept, *(frame for _, frame in _stuck(state))):
        found += _writes_of(frame)
    return found


def _documents(state: SpaceState) -> Iterator[LostWrite]:
    for key, _ in state.disk.scan(records.UNDONE, state.key, records.after_prefix(state.key)):
        is_piece = len(key) > len(state.key) + records.ORIGIN_BYTES
        if not is_piece and (raw := pieces.load(state.disk, records.UNDONE, key, state.host.spool)) is not None:
            doc = load(raw, "rejected")
            actor = str(records.read_origin(key))
            at_ms = doc.hlc.now >> LOGICAL_BITS
            yield LostWrite(actor, doc.clock[actor], at_ms, (), "map", "snapshot", {"value": doc.value})


def _stuck(state: SpaceState) -> Iterator[tuple[Slot, SignedFrame]]:
    """Yield the own stored frames beyond the head of their log. They follow or depend on a damaged record."""
    for origin, log in state.logs.items():
        if origin.node == state.node and not log.fork:
            end = records.after_prefix(records.log_key(log.slot))
            first = records.frame_key(log.slot, log.head.seq + 1)
            for _, raw in state.disk.scan(records.FRAMES, first, end):
                yield log.slot, parse(raw)


def forget(state: SpaceState) -> Actions:
    """Delete all that ``writes`` returns. A frame behind a damaged record may still come back from a peer."""
    deletes = [(table, state.key, records.after_prefix(state.key)) for table in records.REJECTED]
    state.rejected.recent.clear()
    for slot, frame in list(_stuck(state)):
        key = records.frame_key(slot, frame.last)
        deletes.append((records.FRAMES, key, key + b"\0"))
        state.early.drop(slot.origin, since=frame.first)
    yield Write([], deletes)


def _writes_of(frame: SignedFrame) -> list[LostWrite]:
    origin = str(frame.origin)
    try:
        changes = changes_of(frame, origin, {})
    except CrdtError:
        return []
    found = []
    for change in changes:
        for at, op in enumerate(change.ops):
            kind = op.store.kind if op.store is not None else ""
            fields = _fields_of(op)
            at_ms = change.hlc >> LOGICAL_BITS
            path = as_steps(op.path, [origin, *change.names])
            found.append(LostWrite(origin, change.seq + at, at_ms, path, kind, type(op).__name__.lower(), fields))
    return found


def _fields_of(op: Op) -> dict[str, Any]:
    """Return the arguments of an operation, without its path and its causal metadata."""
    plain: dict[str, Any] = {}
    for name in op.__struct_fields__:
        if name in ("path", "seen", "totals"):
            continue
        value = getattr(op, name)
        if isinstance(value, bytes):
            try:
                value = msgspec.msgpack.decode(value)
            except msgspec.DecodeError:
                value = value.hex()
        plain[name] = value
    return plain
