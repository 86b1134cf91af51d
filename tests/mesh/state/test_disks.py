"""The disk under a space: power goes around any commit, backups are put back, records are full or refused."""

from __future__ import annotations

import pytest

from gossamer.crdt import fold
from gossamer.mesh.base.errors import BacklogFull, SpaceReadOnly
from gossamer.mesh.protocol.facts import (
    Dropped,
    LogForked,
    LogRenewed,
    StateLost,
)
from gossamer.mesh.state.disk.memory import MemoryStorage
from tests import inside
from tests.mesh.state.harness import Disk, Peer, Table, pair, slot_of

# -- crashes ---------------------------------------------------------------------------------------------------------


class PowerCut(BaseException):
    """The disk's last moment; no storage fault, so nobody handles it."""


@pytest.mark.parametrize("commits", range(1, 8))
@pytest.mark.parametrize("after", [False, True], ids=["before", "after"])
def test_a_crash_around_any_commit_loses_nothing_acknowledged_and_reuses_no_sequence(commits: int, after: bool) -> None:
    table = Table()
    a, b = Peer(table, "a", seal_items=2), Peer(table, "b")
    table.link_all()
    durable = 0

    def gate(done: int) -> None:
        if done == commits - (0 if after else 1):
            raise PowerCut

    a.disk.gate = gate
    try:
        for number in range(30):
            a.space().counter("n").increment()
            if number % 3 == 0:
                table.env.run_for(0.002)
            durable = inside.replicas(a.spaces)["main"].writer.own.saved.seq
    except PowerCut:
        pass
    a.crash()
    seen = b.space().counter("n").value
    a.disk.gate = lambda done: None
    again = Peer(table, "a", disk=a.disk)
    table.link_all()
    assert again.space().counter("n").value >= max(durable, seen)
    before = again.space().counter("n").value
    again.space().counter("n").increment(1000)
    table.repair()
    assert again.space().value == b.space().value == {"n": before + 1000}
    assert not again.told(LogForked) + b.told(LogForked)
    assert not again.told(LogRenewed)  # the disk was honest: the log goes on


def test_a_node_without_a_disk_writes_a_new_log_at_each_start() -> None:
    table, a, b = pair()
    a.space().counter("n").increment()
    table.env.run_for(0.1)
    a.crash()
    again = Peer(table, "a", disk=MemoryStorage())
    table.link_all()
    again.space().counter("n").increment()
    table.repair()
    assert again.space().value == b.space().value == {"n": 2}
    assert len(b.space().clock) == 2


# -- a disk that refuses ---------------------------------------------------------------------------------------------


def test_a_full_disk_makes_the_space_read_only_names_the_lost_and_recovers() -> None:
    table, a, b = pair()
    a.space().counter("n").increment(1)
    b.space().counter("n").increment(10)
    table.env.run_for(0.1)
    a.disk.full = True
    a.space().counter("n").increment(100)
    table.env.run_for(0.1)
    assert [(lost.first, lost.last) for lost in a.told(StateLost)] == [(2, 2)]
    assert a.space().value == {"n": 11}
    with pytest.raises(SpaceReadOnly, match="no space left") as refused:
        a.space().counter("n").increment()
    assert (refused.value.first, refused.value.last) == (2, 2)
    with pytest.raises(SpaceReadOnly):
        a.space().transaction().__enter__()
    b.space().counter("n").increment(1000)
    table.env.run_for(0.1)
    assert a.space().value == b.space().value == {"n": 1011}  # receiving goes on
    a.disk.full = False
    table.env.run_for(20.0)
    a.space().counter("n").increment(10_000)
    table.env.run_for(0.1)
    assert a.space().value == b.space().value == {"n": 11_011}
    a.crash()
    assert Peer(table, "a", disk=a.disk).space().value == {"n": 11_011}


def test_a_watcher_is_told_what_was_taken_back() -> None:
    """Of a register with ``None`` it was not: a key that is not there looked the same."""
    table, a, _ = pair()
    a.space().register("kept").set(1)
    table.env.run_for(0.1)
    shown, watch = a.space().value, a.space().watch()
    a.disk.full = True
    a.space().register("none").set(None)
    a.space().register("kept").set(True)
    table.env.run_for(0.1)
    events = list(iter(inside.next_of(watch), None))
    assert [(each.key, each.value, each.present) for each in events][2:] == [("kept", 1, True), ("none", None, False)]
    assert repr(fold(shown, events)) == repr(a.space().value) == "{'kept': 1}"


def test_a_disk_that_can_neither_be_written_nor_read_stops_writing_and_nothing_else() -> None:
    table, a, b = pair()
    a.space().counter("n").increment(1)
    table.env.run_for(0.1)
    a.disk.full = a.disk.unreadable = True
    a.space().counter("n").increment(100)
    table.env.run_for(0.1)
    assert [(lost.first, lost.last) for lost in a.told(StateLost)] == [(2, 2)]
    assert a.space().value == {"n": 101}  # it cannot be rebuilt yet
    for peer in (a, b):
        assert peer.spaces.logs.frames_after(slot_of(b), 0, 1 << 20) == []
    assert a.spaces.logs.frame_at(slot_of(b), 1) is None
    assert bytes(a.spaces.logs.snapshot("main"))
    b.space().counter("n").increment(10)
    table.env.run_for(0.1)
    a.disk.full = False
    table.env.run_for(20.0)
    for _ in range(2):
        with pytest.raises(SpaceReadOnly, match="2 to 2 were undone"):
            a.space().counter("n").increment(1000)
        a.disk.unreadable = False
    table.env.run_for(0.1)
    assert a.space().value == {"n": 11}
    a.space().counter("n").increment(1000)
    table.repair()
    assert a.space().value == b.space().value == {"n": 1011}
    assert a.space().digest() == b.space().digest()


def test_a_new_space_that_others_write_to_while_the_disk_cannot_be_read_is_opened_later() -> None:
    """Its first frame raised out of the queue that held it, and its sender never got the credit back."""
    table, a, b = pair()
    b.disk.unreadable = True
    a.space("other").counter("n").increment()
    table.env.run_for(0.1)
    assert b.credit == 0 and b.told(Dropped) and b.spaces.names == []
    b.disk.unreadable = False
    table.repair()
    assert b.space("other").value == {"n": 1}


def test_a_write_past_the_backlog_is_refused_before_anything_changes() -> None:
    table, a, _ = pair(backlog_bytes_max=1 << 21)
    register = a.space().register("r")
    with pytest.raises(BacklogFull):
        for number in range(100):
            register.set(bytes(100_000) + bytes((number,)))
    assert register.value[-1] == number - 1
    table.env.run_for(1.0)
    register.set(b"room again")


def test_disks_are_copies() -> None:
    disk = Disk()
    disk.commit([("t", b"k", b"v")])
    twin = disk.copy()
    twin.commit([("t", b"k", b"w")])
    assert disk.get("t", b"k") == b"v"
