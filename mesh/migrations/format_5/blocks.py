"""Migrates storage blocks from format 5 (release 0.5) to the current one, which is quicker to read.

Each step is a compaction without frames: a new base with the same state, in which a few blocks are replaced. So it
needs no report from other members, and a crash leaves the old base or the new one (``compaction/base.py``). A base may
have blocks of both formats for any time.

No entry changes, so an index has nothing to read again. It only records the new list of blocks.
"""

from contextlib import suppress
from dataclasses import replace
from functools import partial

from gossamer.crdt.core.blocks import Block
from gossamer.crdt.engine import conversion
from gossamer.crdt.engine.paging import blocks_in
from gossamer.mesh.state.replica.compaction import base
from gossamer.mesh.state.replica.model.actions import Deciding, Reindex, TransactionEnd
from gossamer.mesh.state.replica.model.bundle import BundleWriter
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.transport.base import StorageFault

STEP_BYTES = 512 << 10  # size of blocks: about 8,000 small records, which a compaction or a stop has to wait for
STEP_MULTIPLE = 1  # a step converts at least this multiple of the size of the base, which it writes again
STEP_BYTES_MIN = 64 << 10  # with less free space than for this, the migration waits
FREE_SPACE_SHARE = 8  # a step takes at most this fraction of the free space, and gives it back when it ends


def is_due(state: SpaceState) -> bool:
    """Whether the base has blocks of format 5, and a step can begin."""
    if not state.base.blocks.bytes_by_format()[5]:
        return False
    return state.may_replace_base and not state.rebuild.is_stale and state.incoming.sender is None


def step(state: SpaceState) -> Deciding[bool]:
    """Convert the first blocks of format 5, unless free space is low. Returns whether that has succeeded."""
    step_bytes = _step_bytes(state)
    if not step_bytes:
        return False
    replacements: dict[bytes, Block] = {}
    with suppress(StorageFault):  # the migration can wait; nothing is lost by it
        new = yield from base.make(state, partial(_convert, state, step_bytes, replacements))
        if new is None:
            return False
        yield TransactionEnd("migration")
        # On a volume that has filled meanwhile, the commit would wait for free space, and delay those of the program.
        if state.is_job_outdated or new.needs_free_space:
            yield from base.drop(state, new)
            return False
        conversion.switch(state.doc, replacements)
        yield from base.place(state, new)
        yield Reindex()
        return state.base.blocks.maps is new.snapshot.maps
    return False


def _step_bytes(state: SpaceState) -> int:
    """Return how much to convert now, which is 0 if the migration has to wait."""
    stored = state.base.blocks
    allowed = state.host.write_limits().spare // FREE_SPACE_SHARE - state.base.size
    # The replaced blocks stay for a reader, so the steps would add up and fill the volume.
    least = stored.bytes_by_format()[5] if stored.has_pins or stored.kept else STEP_BYTES_MIN
    return min(max(STEP_BYTES, STEP_MULTIPLE * state.base.size), allowed) if allowed >= least else 0


def _convert(state: SpaceState, step_bytes: int, replacements: dict[bytes, Block]) -> Snapshot | None:
    """Return the base with the blocks of one step converted, or ``None`` if it is damaged. Fills ``replacements``."""
    old = base.read_on_thread(state)
    if old is None:
        return None
    batches = conversion.in_batches((block for block in blocks_in(old.maps) if block.format == 5), step_bytes)
    written = BundleWriter(state.host.spool())
    replacements.update(conversion.convert(next(batches, []), 6, state.base.blocks.read, written.write))
    return replace(old, maps=conversion.replaced_in(old.maps, replacements), blocks=written.finish())
