"""Compaction: only what everyone has on disk goes, memory stays flat, and latecomers join a snapshot."""

from __future__ import annotations

import gc
import os
import tracemalloc
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.crdt import fold as with_events
from gossamer.mesh.base.messages import Durable, DurableAsk, Have
from gossamer.mesh.base.wire import decode
from gossamer.mesh.protocol.effects import Held
from gossamer.mesh.protocol.facts import Dropped
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk.memory import MemoryStorage
from gossamer.mesh.state.replica.logs import retirement
from gossamer.mesh.state.replica.model.replay import compact_frames
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.spooled_logs import SpooledLogs
from gossamer.transport.frame import parse
from gossamer.transport.identity import NodeId
from gossamer.transport.runtime.worker_process import WorkerProcess
from tests import inside
from tests.mesh.state.harness import MESH, Peer, Table, forged, slot_of, write


def count_frames(peer: Peer) -> int:
    return sum(1 for _ in peer.disk.scan(records.FRAMES, b""))


def test_a_lone_node_compacts_what_is_on_its_disk_and_goes_on_after_a_restart() -> None:
    table = Table()
    a = Peer(table, "a", seal_items=4, fold_frames=20)
    for _ in range(50):
        write(a, 40)
        table.env.run_for(0.05)
    table.env.run_for(2.0)
    assert count_frames(a) < 20
    digest = a.space().digest()
    a.crash()
    again = Peer(table, "a", disk=a.disk, seal_items=4, fold_frames=20)
    assert again.space().digest() == digest
    assert not again.facts
    write(again, 100)
    table.env.run_for(1.0)
    assert sum(again.space().value.values()) == 2100


def test_members_that_have_left_do_not_delay_a_compaction() -> None:
    table = Table()
    a = Peer(table, "a", seal_items=4, fold_frames=20)
    former = [(NodeId(number.to_bytes(32)), "left", True, 0) for number in range(100)]
    a.spaces.members([(a.id, "alive", True, 0), *former])
    write(a, 400)
    table.env.run_for(2.0)
    assert count_frames(a) < 20


def compact_there(*arguments: Any) -> tuple[int, Snapshot]:
    return os.getpid(), compact_frames(*arguments)


def test_a_process_that_helps_compacts_alike() -> None:
    """What goes there and back is all that it needs."""
    table = Table()
    a = Peer(table, "a", seal_items=4)
    write(a, 100)
    table.env.run_for(1.0)
    frames = a.spaces.logs.frames_after(slot_of(a), 0, 1 << 30)
    assert frames
    log = SpooledLogs((slot_of(a).origin, raw) for raw in frames)
    base = compact_frames(Snapshot("main", {}, b""), SpooledLogs((slot_of(a).origin, raw) for raw in frames[:10]), {})
    process, there = WorkerProcess().call(compact_there, base, log, {})
    here = compact_frames(base, log, {})
    assert process != os.getpid()
    assert there.seal(a.identity, MESH) == here.seal(a.identity, MESH)
    assert here.stubs[slot_of(a).origin].last == 100


def test_nothing_is_compacted_that_a_member_may_lack() -> None:
    table = Table()
    a, b = (Peer(table, name, seal_items=4, fold_frames=20) for name in "ab")
    table.link_all()
    table.isolate(b)
    for _ in range(20):
        write(a, 40)
        table.env.run_for(0.5)
    assert count_frames(a) == 200
    table.heal()
    table.link_all()
    table.repair(2)
    table.env.run_for(5.0)
    write(a, 1)
    table.env.run_for(5.0)
    assert count_frames(a) < 20
    assert count_frames(b) < 20
    assert a.space().digest() == b.space().digest()


def test_a_snapshot_that_comes_while_the_disk_cannot_be_read_is_joined_later_as_a_whole() -> None:
    """The document took it in, then the base could not be read: the space showed what its logs did not have."""
    table = Table()
    a = Peer(table, "a", seal_items=4, fold_frames=20)
    for _ in range(5):
        write(a, 40)
        table.env.run_for(1.0)
    assert count_frames(a) < 20
    b = Peer(table, "b")
    write(b, 1)
    table.link_all()
    table.env.run_for(0.1)
    b.disk.unreadable = True
    table.serve(a, b.id, slot_of(a), 0)
    table.env.run_for(1.0)
    assert b.told(Dropped)
    assert b.space().clock == {b.space().actor: 1}
    b.disk.unreadable = False
    table.repair()
    assert a.space().digest() == b.space().digest()
    assert sum(b.space().value.values()) == 201


def test_a_watcher_is_told_all_that_a_snapshot_changes() -> None:
    table = Table()
    a = Peer(table, "a", seal_items=4, fold_frames=20)
    a.space().set("staff", remove_wins=True).update(["ann", "bob"])
    a.space().register("none").set(None)
    a.space().map("page").text("note").append("hi")
    for _ in range(5):
        write(a, 40)
        table.env.run_for(1.0)
    assert count_frames(a) < 20
    b = Peer(table, "b")
    b.space().set("staff", remove_wins=True).add("cyd")
    b.space().map("page")["title"] = "Plans"
    shown, watch = b.space().value, b.space().watch()
    table.link_all()
    table.serve(a, b.id, slot_of(a), 0)
    table.env.run_for(1.0)
    assert len(b.space().value) == 13
    events = list(iter(inside.next_of(watch), None))
    assert with_events(shown, events) == b.space().value and any(each.origin == "" for each in events)


def test_upkeep_outlives_a_bug_in_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """What was raised in one space ended the timer that looks after all of them."""
    table = Table()
    a = Peer(table, "a", gc_interval_s=10.0)
    a.space()
    calls = 0

    def clean_up(state: object, **options: object) -> None:
        nonlocal calls
        calls += 1
        raise LookupError("a bug")

    monkeypatch.setattr(retirement, "clean_up", clean_up)
    for _ in range(3):
        with pytest.raises(LookupError):
            table.env.run_for(10.0)
    assert calls == 3


def reports(table: Table) -> int:
    kinds = [decode(NodeId(bytes(32)), raw) for raw in table.carried if raw[:1] != b"\x01"]
    return sum(isinstance(each, Durable | DurableAsk) for each in kinds)


def test_members_ask_each_other_about_disks_once_a_compaction_and_never_before() -> None:
    table = Table()
    peers = [Peer(table, name, seal_items=1, fold_frames=100) for name in "abcde"]
    table.link_all()
    for _ in range(12):
        for each in peers:
            write(each, 1)
        table.env.run_for(1.0)
    assert reports(table) == 0, "sixty frames are not worth compaction"
    for _ in range(20):
        for each in peers:
            write(each, 1)
        table.env.run_for(1.0)
    table.env.run_for(5.0)
    assert all(count_frames(each) < 100 for each in peers)
    assert 0 < reports(table) <= 2 * 10 * 2, "a question and its answer a pair; two compactions at most"


def test_nobody_is_asked_while_one_is_away_whose_last_word_allows_no_cut() -> None:
    table = Table()
    a, b, c = (Peer(table, name, seal_items=1, fold_frames=20) for name in "abc")
    table.link_all()
    c.crash()
    for each in (a, b):
        each.spaces.members([(a.id, "alive", True, 0), (b.id, "alive", True, 0), (c.id, "down", True, 0)])
    write(a, 200)
    table.env.run_for(600.0)
    assert reports(table) == 0
    again = Peer(table, "c", disk=c.disk, seal_items=1, fold_frames=20)
    table.link_all()
    table.repair(2)
    table.env.run_for(5.0)
    assert all(count_frames(each) < 20 for each in (a, b, again))


def test_a_member_past_its_lease_no_longer_holds_the_cut_back() -> None:
    table = Table()
    a = Peer(table, "a", seal_items=4, fold_frames=20)
    gone = Peer(table, "gone")
    a.spaces.members([(gone.id, "down", True, table.env.mono())])
    write(a, 200)
    table.env.run_for(3.0)
    assert count_frames(a) == 50
    table.env.run_for(7 * 86400.0)
    write(a, 4)
    table.env.run_for(3.0)
    assert count_frames(a) < 10


def test_a_down_member_without_a_disk_counts_a_minute() -> None:
    table = Table()
    a = Peer(table, "a", seal_items=4, fold_frames=20)
    gone = Peer(table, "gone")
    a.spaces.members([(gone.id, "down", False, table.env.mono())])
    write(a, 200)
    table.env.run_for(50.0)
    assert count_frames(a) == 50
    table.env.run_for(11.0)
    write(a, 4)
    table.env.run_for(3.0)
    assert count_frames(a) < 10


def test_who_comes_late_joins_the_snapshot_and_offers_its_own() -> None:
    table = Table()
    a = Peer(table, "a", seal_items=4, fold_frames=20)
    write(a, 400)
    table.env.run_for(1.0)
    late = Peer(table, "late", seal_items=4)
    late.space().counter("0").increment(1000)
    late.space().set("mine").add("x")
    table.env.run_for(0.1)
    assert a.spaces.logs.frames_after(slot_of(a), 0, 1 << 20) is None
    table.link_all()
    table.repair()
    assert late.space().value == a.space().value
    assert late.space().digest() == a.space().digest()
    assert late.space().counter("0").value == 1040
    assert not a.faults + late.faults
    assert [event for event in late.fed(Held) if event.first == 0]
    late.crash()
    assert Peer(table, "late", disk=late.disk).space().digest() == a.space().digest()


def test_a_restored_backup_below_the_cut_comes_back_by_snapshot() -> None:
    table = Table()
    a, b = (Peer(table, name, seal_items=4, fold_frames=20) for name in "ab")
    table.link_all()
    write(a, 40)
    table.env.run_for(0.1)
    backup = a.disk.copy()
    write(a, 400)
    table.env.run_for(10.0)
    assert b.spaces.logs.frames_after(slot_of(a), 40, 1 << 20) is None
    a.crash()
    again = Peer(table, "a", disk=backup, seal_items=4, fold_frames=20)
    table.link_all()
    table.repair()
    again.space().counter("0").increment(5)
    table.repair()
    assert again.space().digest() == b.space().digest()
    assert again.space().counter("0").value == 49
    assert not again.faults + b.faults


ACTS = st.sampled_from(["a", "b", "cut", "heal", "wait", "restart"])


def test_a_history_everyone_compacted_is_not_undone_by_a_later_proof() -> None:
    """One member compacted a log before somebody signed a second past of it, another had not yet: they end alike."""
    table = Table()
    a = Peer(table, "a", seal_items=4, fold_frames=20)
    b = Peer(table, "b", seal_items=4)
    table.link_all()
    write(a, 100)
    table.env.run_for(10.0)
    slot = slot_of(a)
    assert a.spaces.logs.frames_after(slot, 0, 1 << 20) is None
    frames = [parse(raw) for raw in b.spaces.logs.frames_after(slot, 0, 1 << 20) or []]
    assert len(frames) == 25
    b.receive(a.id, forged(a, frames[10].first, frames[10].previous, 7))
    table.isolate(a)
    table.env.run_for(0.5)
    assert sum(b.space().value.values()) == 40
    table.heal()
    holds = [Have(slot.stream, slot.origin, 100, frames[-1].digest)]
    b.spaces.peer_holds(a.id, holds)
    b.spaces.peer_holds(a.id, holds)
    table.env.run_for(0.5)
    assert sum(b.space().value.values()) == 100
    assert b.space().digest() == a.space().digest()
    assert not a.faults + b.faults


@settings(max_examples=25, deadline=None)
@given(acts=st.lists(st.tuples(ACTS, st.integers(1, 30)), max_size=14))
def test_compaction_never_changes_what_is_read(acts: list[tuple[str, int]]) -> None:
    table = Table()
    peers = {name: Peer(table, name, seal_items=3, fold_frames=5) for name in "ab"}
    table.link_all()
    expected = 0
    for act, number in acts:
        match act:
            case "a" | "b":
                write(peers[act], number)
                expected += number
            case "cut":
                table.isolate(peers["a"])
            case "heal":
                table.heal()
                table.link_all()
                table.repair(1)
            case "wait":
                table.env.run_for(number / 5)
            case "restart":
                table.env.run_for(0.1)
                peers["a"].crash()
                peers["a"] = Peer(table, "a", disk=peers["a"].disk, seal_items=3, fold_frames=5)
                table.link_all()
    table.heal()
    table.link_all()
    table.repair()
    a, b = peers["a"].space(), peers["b"].space()
    assert a.digest() == b.digest()
    assert sum(a.value.values()) == expected
    assert not peers["a"].faults + peers["b"].faults


@pytest.mark.slow
def test_memory_stays_flat_without_a_disk_too() -> None:
    """The issue's figure, a hundredth of its size: the second and the tenth part of many operations on fixed keys."""
    table = Table()
    table.pushes = False
    a = Peer(table, "a", disk=MemoryStorage(), seal_items=16, fold_frames=64)
    sizes: list[int] = []
    tracemalloc.start()
    try:
        for _ in range(10):
            for _ in range(10):
                write(a, 200, keys=50)
                table.env.run_for(0.1)
                a.events.clear()
            gc.collect()
            sizes.append(
                tracemalloc.get_traced_memory()[0]
                - sum(map(len, a.spaces.logs.frames_after(slot_of(a), 10**9, 1) or []))
            )
    finally:
        tracemalloc.stop()
    assert sum(a.space().value.values()) == 20_000
    assert min(sizes[7:]) < min(sizes[1:4]) * 1.1
