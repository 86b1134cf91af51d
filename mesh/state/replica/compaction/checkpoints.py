"""Checkpoints: how a space with large maps is compacted without applying its frames a second time.

The live document is frozen where its logs end, which costs next to nothing. Once the members have those frames on disk,
a thread encodes the frozen entries into blocks (``compactor.py``), and the document forgets them. So a compaction costs
what was written since the last one, and the document keeps in memory only that.

The unpaged part, which is the document without its large maps, is encoded whole for each compaction.
"""

from gossamer.crdt.engine.paging import Checkpoint, has_large_maps
from gossamer.mesh.state.replica.model.actions import Deciding, Seal
from gossamer.mesh.state.replica.model.log import Log
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.state import PendingCompaction, SpaceState
from gossamer.transport.base import StorageFault
from gossamer.transport.frame import SignedFrame, parse, parse_stub
from gossamer.transport.identity import Origin

# An unpaged part up to these sizes is encoded on the loop, in about 30 ms. Otherwise a thread replays the frames.
UNPAGED_BYTES_MAX = 512 << 10  # in the last base
UNPAGED_WEIGHT_MAX = 20_000  # visible elements in the live document


def are_used(state: SpaceState) -> bool:
    """Whether this space is compacted by checkpoints."""
    if state.base.holes:
        return True  # no other way to compact the live document keeps them
    return state.compaction.checkpoint is not None or state.doc.has_paged_maps or has_large_maps(state.doc)


def take(state: SpaceState, *, with_unpaged: bool = False) -> Deciding[PendingCompaction | None]:
    """Take a checkpoint for the next compaction. Returns ``None`` if the document does not match its logs now."""
    yield Seal()
    return take_sealed(state, with_unpaged=with_unpaged)


def take_sealed(state: SpaceState, *, with_unpaged: bool = False) -> PendingCompaction | None:
    """Like ``take``, for a document that has no unsigned writes."""
    heads = {log.actor: log.head.seq for log in state.logs.values() if log.head.seq}
    if state.rebuild.is_stale or state.doc.is_in_transaction:
        return None
    if dict(state.doc.clock.items()) != {**state.pruned, **heads}:
        return None
    stubs = last_stubs(state)
    if stubs is None:
        return None
    return take_at(state, Snapshot(state.name, stubs, b"").without(state.pruned), with_unpaged=with_unpaged)


def take_at(state: SpaceState, cut: Snapshot, *, with_unpaged: bool = False) -> PendingCompaction:
    """Take a checkpoint of a document that is known to be at ``cut``.

    The checkpoint includes the unpaged part if that is small, or if ``with_unpaged`` is true. Without it, the
    compaction has to read the frames from disk.
    """
    weight_max = UNPAGED_WEIGHT_MAX if state.base.unpaged_size <= UNPAGED_BYTES_MAX else -1
    pending = PendingCompaction(Checkpoint(state.doc, None if with_unpaged else weight_max), cut.bare)
    state.compaction.set_checkpoint(pending)
    return pending


def is_history(state: SpaceState, snapshot: Snapshot) -> bool:
    """Whether ``snapshot`` is still a prefix of all logs. Raises ``StorageFault``."""
    return all(_extends(state, log, snapshot) for log in state.logs.values())


def _extends(state: SpaceState, log: Log, snapshot: Snapshot) -> bool:
    """Whether ``log`` still has the history that is in ``snapshot``. It may have forked or been closed meanwhile."""
    stub = snapshot.stubs.get(log.slot.origin)
    if stub is None:
        return True
    if log.head.seq <= stub.last:
        return log.head.hash == stub.digest
    onward = next(log.frames_after(state.disk, stub.last, log.head.seq), None)
    return onward is not None and parse(onward).previous == stub.digest


def last_stubs(state: SpaceState) -> dict[Origin, SignedFrame] | None:
    """Return the stub at the head of every unpruned log, or ``None`` if one is neither in memory nor readable."""
    stubs: dict[Origin, SignedFrame] = {}
    for origin, log in state.logs.items():
        if log.head.seq <= state.pruned_end(origin):
            continue
        for raw in (log.tip, log.stub):
            if raw and (stub := parse_stub(raw)).digest == log.head.hash:
                stubs[origin] = stub
                break
        else:
            try:
                frame = log.frame_over(state.disk, log.head.seq)
            except StorageFault:
                return None
            if frame is None or frame.digest != log.head.hash:
                return None
            stubs[origin] = parse_stub(frame.stub())
    return stubs
