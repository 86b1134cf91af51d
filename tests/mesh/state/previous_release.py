"""Lets simulated nodes stand in for 0.5. ``tests/released/test_rows.py`` has the real release."""

from dataclasses import dataclass

import pytest

from crdt.engine.paging import blocks_in
from mesh.protocol import record, roster
from mesh.state.base.records import stream_key
from mesh.state.intake.snapshot_transfers import SnapshotTransfers
from mesh.state.members.quorum import Quorum
from mesh.state.replica.model.replay import changes_of
from mesh.state.replica.replica import Replica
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


def is_old(services):
    return not services.network.table.is_up_to_date(services.identity.id)


@pytest.fixture
def old_names(monkeypatch):
    """The nodes that start as 0.5: they write nothing packed, migrate nothing, and must get nothing that is new."""
    names = {"old", "old-2"}
    unreadable = []

    def sign(*arguments, name, **options):
        with monkeypatch.context() as patch:
            patch.setattr(record, "PROTOCOL_VERSION", record.PROTOCOL_VERSION - (name in names))
            return record.sign(*arguments, name=name, **options)

    def may_pack(quorum, may_pack=Quorum.may_pack):
        return not is_old(inside.services(quorum)) and may_pack(quorum)

    def may_migrate(replica, may_migrate=Replica.may_migrate):
        return not is_old(replica.services) and may_migrate(replica)

    def compaction_due_ns(replica, due_ns=Replica.compaction_due_ns):
        return None if is_old(replica.services) and not replica.may_compact() else due_ns(replica)

    def offer(replica, frame, peer, offer=Replica.offer):
        if is_old(replica.services) and any(change.is_packed for change in changes_of(frame, str(frame.origin), {})):
            unreadable.append(frame)
        offer(replica, frame, peer)

    real_admits = inside.admits(SnapshotTransfers)

    def admits(transfers, peer, snapshot):
        if is_old(inside.services(transfers)):
            unreadable.extend(block for block in blocks_in(snapshot.maps) if block.format != 5)
        return real_admits(transfers, peer, snapshot)

    monkeypatch.setattr(roster, "sign", sign)
    monkeypatch.setattr(Quorum, "may_pack", may_pack)
    monkeypatch.setattr(Replica, "may_migrate", may_migrate)
    monkeypatch.setattr(Replica, "compaction_due_ns", compaction_due_ns)
    monkeypatch.setattr(Replica, "offer", offer)
    monkeypatch.setattr(SnapshotTransfers, "_admits", admits)
    yield names
    assert not unreadable
