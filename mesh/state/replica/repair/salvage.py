"""Keeps a space usable after blocks of its snapshot (the base) were corrupted, until other members supply the data.

The base gets *holes* in place of these blocks (``crdt.engine.holes``). They are part of its snapshot, so no member
takes the loss for a deletion, and a member that gets the space from here has them too. Each member with holes asks the
others for their bases (``members/repairs.py``), and joins those that fill any. A hole that no member fills stays.

The frames above such a base may refer to the lost entries. A join replays them on what it has supplied, which gives the
exact state. So they are not compacted while another member may have those entries, up to a limit.
"""

from collections.abc import Mapping
from functools import lru_cache

from gossamer.crdt.core.marks import subject_of
from gossamer.crdt.engine import holes
from gossamer.crdt.engine.holes import Coverage, HoleJoin, Holes
from gossamer.mesh.protocol.facts import StateDamaged, StateIncomplete
from gossamer.mesh.state.replica.compaction import compactor
from gossamer.mesh.state.replica.compaction.compactor import LogSpan
from gossamer.mesh.state.replica.logs import own_log
from gossamer.mesh.state.replica.model.actions import Actions, EmitFact, Seal
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.transport.identity import Origin, fingerprint

# Frames above holes are kept up to this multiple of ``absent_log_bytes_max``. Guess: by default that is 32 MiB, which a
# start replays in some seconds.
KEPT_MULTIPLE = 64
REMEDY = (
    "they return with any member that has them. If there is none, restore a backup, or run `gossamer check --accept`"
)
INEXACT = (
    "damaged records have returned, but too late to repeat all edits of them: deleted ones may be back, and their "
    "counters, sets, lists and texts may lack edits. Check these records"
)


@lru_cache(16)  # a comparison needs it after each of its steps
def digest_of(found: Holes) -> bytes:
    """Return a hash that is equal for members that lack the same, however far they have compacted."""
    return fingerprint(holes.encode(holes.as_compacted(found)))


def is_filled_by(state: SpaceState, snapshot: Snapshot) -> bool:
    """Whether ``snapshot`` has any of the operations that the holes lack."""
    if not state.base.holes:
        return False
    floors = {**state.pruned, **{log.actor: log.floor.seq for log in state.logs.values() if log.floor.seq}}
    return HoleJoin(Coverage(floors, state.base.holes), snapshot.coverage).fills_ours


def needs_frames(state: SpaceState) -> bool:
    """Whether the frames are still worth keeping for a join that fills the holes."""
    if all(hole.is_compacted for hole in state.base.holes):
        return False
    return state.bytes < KEPT_MULTIPLE * state.config.absent_log_bytes_max and not compactor.has_many_visitors(state)


def set_holes(state: SpaceState, base: Snapshot) -> Actions:
    """Record the holes of ``base``, on which a new document was built, and report what has changed."""
    before = state.base.holes
    state.base.holes = base.holes
    if not base.is_exact:
        yield EmitFact(StateIncomplete(state.title, INEXACT))
    if holes.as_compacted(before) == holes.as_compacted(base.holes):
        return
    state.base.lacking_alike.clear()
    state.base.on_gaps_changed()
    # ``blocks.maps`` still describes the former base. Holes can also arrive in a peer's snapshot, so damage is reported
    # only if a block on this disk is affected.
    if state.base.blocks.has_damage(state.base.blocks.maps):
        yield EmitFact(StateDamaged(max(1, len(state.disk.damaged()))))
    yield from on_holes(state)


def on_holes(state: SpaceState, *, is_accepted: bool = False) -> Actions:
    """Report the holes, if there are any, and end the own log if they lack a part of it."""
    found = state.base.holes
    if not found:
        return
    if not is_accepted:
        keys = ", ".join(sorted({repr(subject_of(hole.path)[0]) for hole in found}))
        yield EmitFact(StateIncomplete(state.title, f"records or edits in {keys} were damaged; {REMEDY}"))
    # An operation counts as having seen all earlier ones of its log, which would not be true any more.
    if any(actor == state.own.actor for gaps in {hole.gaps for hole in found} for actor, _ in gaps):
        yield Seal()
        yield from own_log.renew(state, "some of its writes may have been in a damaged block")


def on_base_lost(state: SpaceState) -> None:
    """Record that the document is rebuilt without its damaged base, and keep the blocks of that base."""
    state.base.signature = b""
    state.base.blocks.keep_unlisted()
    state.base.on_gaps_changed()


def compact_for_repair(state: SpaceState, floors: Mapping[Origin, int]) -> Actions:
    """Compact this node's logs up to ``floors``, which are those of a member that has asked for a repair.

    That member has compacted the frames below its floors, and cannot apply them again. So their effect reaches its
    holes only if it is in the base that this node sends.
    """
    spans: dict[Origin, LogSpan] = {}
    while state.may_replace_base and not state.rebuild.is_stale and not state.backup.disputed:
        before = spans
        spans = {
            origin: LogSpan(own.slot, own.floor.seq, last)
            for origin, own in state.logs.items()
            if (last := min(own.saved.seq, floors.get(origin, 0))) > own.floor.seq
        }
        if spans == before:
            return
        yield from compactor.compact(state, spans)  # it reads only a share of long logs
