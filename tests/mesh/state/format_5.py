"""Gives simulated nodes blocks in the format that release 0.5 has stored."""

from contextlib import closing, contextmanager
from dataclasses import dataclass, replace

import pytest

from gossamer.crdt.engine import conversion
from gossamer.crdt.engine.paging import blocks_in
from gossamer.mesh.core.snapshot_offers import Offer
from gossamer.mesh.state.base.records import stream_key
from gossamer.mesh.state.disk.pieces import PieceReader
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.replica import Replica
from tests import inside


@dataclass
class Sale:
    till: str
    cents: int


def sales_in(space):
    return space.table("sales", Sale, index=("till",))


def some_sales(numbers, cents=0):
    return {f"s{number}": Sale("abc"[number % 3], cents + number % 7) for number in numbers}


def formats_in(space):
    """The formats of the blocks in its base."""
    return {block.format for block in blocks_in(inside.replica(space).state.base.blocks.maps)}


def damage(host, table, count):
    """Corrupt ``count`` records of the space "main" in one table of its disk."""
    found = [key for name, key, _ in host.machine.disk.intact() if name == table and key.startswith(stream_key("main"))]
    assert host.rot(10**6, lambda name, key: name != table or key not in found[:count]) == count


@contextmanager
def snapshots_in_format_5():
    """Meanwhile, nodes send their blocks in format 5, and migrate none."""
    raws = {}

    def snapshot(replica, stored=Replica.snapshot):
        state = replica.state
        with closing(stored(replica)) as whole:
            base = Snapshot.parse(bytes(whole))
        replacements = conversion.convert(blocks_in(base.maps), 5, state.base.blocks.read, raws.__setitem__)
        converted = replace(base, maps=conversion.replaced_in(base.maps, replacements))
        return PieceReader(converted.seal(state.host.identity, state.host.mesh))

    def compaction_due_ns(replica, due_ns=Replica.compaction_due_ns):
        return due_ns(replica) if replica.may_compact() else None

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Replica, "snapshot", snapshot)
        patch.setattr(Offer, "read", lambda offer, digest, read=Offer.read: raws.get(digest) or read(offer, digest))
        patch.setattr(Replica, "may_migrate", lambda replica: False)
        patch.setattr(Replica, "compaction_due_ns", compaction_due_ns)
        yield
