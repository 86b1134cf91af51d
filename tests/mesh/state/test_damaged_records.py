"""Records that rotted: never served, fetched again, and what lay behind them is kept or handed back."""

from __future__ import annotations

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.base.errors import SpaceReadOnly
from gossamer.mesh.protocol.facts import (
    LogForked,
    LogRenewed,
    SpaceStalled,
    StateDamaged,
    StateLost,
    WritesLost,
)
from gossamer.mesh.state.base import records
from gossamer.mesh.state.replica.model.fork_proof import Proof
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.transport.base import StorageFault
from gossamer.transport.frame import parse
from tests import inside
from tests.mesh.state.harness import Peer, Table, forged, frames_of, pair, sealed, slot_of


def test_a_damaged_record_is_never_served_and_comes_back_from_a_peer() -> None:
    table, a, b = pair()
    frames_of(a, 5)
    table.env.run_for(0.1)
    slot = slot_of(a)
    a.crash()
    a.disk.damage(records.FRAMES, records.frame_key(slot, 3))
    again = Peer(table, "a", disk=a.disk)
    assert again.told(StateDamaged) == [StateDamaged(1)]
    assert len(again.told(LogRenewed)) == 1
    assert again.space().value == {"n": 2}
    assert [parse(raw).last for raw in again.spaces.logs.frames_after(slot, 0, 1 << 20) or []] == [1, 2]
    again.space().counter("n").increment(100)
    table.link_all()
    table.repair()
    assert again.space().value == b.space().value == {"n": 105}
    assert not again.told(LogForked) + b.told(LogForked)


def test_what_cannot_be_understood_on_disk_does_not_keep_a_node_from_starting() -> None:
    table, a, b = pair()
    (one,) = frames_of(a, 1)
    slot = slot_of(a)
    newer = sealed(a, 2, parse(one).digest, [msgpack.packb([0, 1, [[99, "key", "from a newer version"]]])])
    a.crash()
    a.disk.commit([(records.FRAMES, records.frame_key(slot, 2), newer)])
    again = Peer(table, "a", disk=a.disk)
    assert again.space().value == {"n": 1}
    assert [fact.seq for fact in again.told(SpaceStalled)] == [2]
    assert len(again.told(LogRenewed)) == 1
    table.link_all()
    again.space().counter("n").increment(10)
    table.repair()
    assert again.space().value == b.space().value == {"n": 11}


# -- holes in a log --------------------------------------------------------------------------------------------------


def test_nothing_is_served_past_a_record_that_rotted_and_what_it_held_is_not_lost() -> None:
    """The document still has it: the space is compacted as it stands, and who lacks the frame joins the snapshot."""
    table = Table()
    table.pushes = False
    a, b = Peer(table, "a"), Peer(table, "b")
    b.space().counter("n").increment(1000)
    frames_of(a, 5)
    slot = slot_of(a)
    a.disk.damage(records.FRAMES, records.frame_key(slot, 3))
    assert [parse(raw).last for raw in a.spaces.logs.frames_after(slot, 0, 1 << 20) or []] == [1, 2]
    table.env.run_for(1.0)
    assert a.told(StateDamaged) == [StateDamaged(1)]
    assert a.spaces.logs.frames_after(slot, 0, 1 << 20) is None, "below the floor now"
    table.link_all()
    table.repair()
    assert a.space().value == b.space().value == {"n": 1005}
    assert a.space().digest() == b.space().digest()
    a.space().counter("n").increment(10)
    table.repair()
    assert b.space().value == {"n": 1015}
    a.crash()
    assert Peer(table, "a", disk=a.disk).space().value == {"n": 1015}
    assert not b.faults + a.faults


def test_the_last_record_of_a_log_that_a_refused_commit_ended_can_rot_too() -> None:
    """What proved the head was that of the refused frame, so the hole was never bridged, and all that this node wrote
    afterwards, in a new log that rests on the old one, reached nobody. (Found by chaos, seed 50521.)"""
    table = Table()
    table.pushes = False
    a, b = Peer(table, "a"), Peer(table, "b")
    frames_of(a, 5)
    slot = slot_of(a)
    a.disk.full = True
    a.space().counter("n").increment(100)
    table.env.run_for(0.1)
    a.disk.full = False
    table.env.run_for(20.0)
    a.space().counter("n").increment(10)
    table.env.run_for(0.1)
    a.disk.damage(records.FRAMES, records.frame_key(slot, 5))
    table.link_all()
    table.repair()
    table.env.run_for(1.0)
    table.repair()
    assert a.space().value == b.space().value == {"n": 15}


@pytest.mark.parametrize("in_the_way", ["transaction", "disk"])
def test_a_hole_is_bridged_once_nothing_is_in_the_way(in_the_way: str) -> None:
    table = Table()
    a = Peer(table, "a")
    frames_of(a, 5)
    slot = slot_of(a)
    a.disk.damage(records.FRAMES, records.frame_key(slot, 3))
    if in_the_way == "transaction":
        transaction = a.space().transaction()
        transaction.__enter__()
        a.spaces.logs.frames_after(slot, 0, 1 << 20)
        table.env.run_for(1.0)
        transaction.__exit__(RuntimeError, RuntimeError(), None)
    else:
        a.disk.full = True
        a.spaces.logs.frames_after(slot, 0, 1 << 20)
        table.env.run_for(1.0)
        assert len(a.spaces.logs.frames_after(slot, 0, 1 << 20) or []) == 2, (
            "not bridged, and still nothing past the hole"
        )
        a.disk.full = False
    table.env.run_for(20.0)
    assert a.spaces.logs.frames_after(slot, 0, 1 << 20) is None
    assert a.space().value == {"n": 5}


@pytest.mark.parametrize("is_refused", [False, True])
def test_no_bridge_carries_what_its_builder_could_still_forget(is_refused: bool) -> None:
    """A write is on its way to disk when the hole is met. What is served ends before it until it is durable; and if the
    disk refuses, it is in the document no more."""
    table = Table()
    a = Peer(table, "a")
    frames_of(a, 5)
    slot = slot_of(a)
    replica, (log,) = inside.replicas(a.spaces)["main"], inside.replicas(a.spaces)["main"].logs.values()
    served: list[int] = []
    a.disk.damage(records.FRAMES, records.frame_key(slot, 3))
    assert len(a.spaces.logs.frames_after(slot, 0, 1 << 20) or []) == 2
    a.space().counter("n").increment(100)

    def gate(commits: int) -> None:
        stub = Snapshot.parse(bytes(a.spaces.logs.snapshot("main"))).stubs.get(slot.origin)
        served.append(0 if stub is None else stub.last)
        assert served[-1] <= log.saved.seq, "it left before it was durable"
        if is_refused and len(served) == 1:
            raise StorageFault("no space left on device")

    a.disk.gate = gate
    table.env.run_for(20.0)
    assert served[0] == 0 and {each.actor: each.head.seq for each in replica.logs.values() if each.head.seq} == dict(
        a.space().clock
    )
    if is_refused:
        assert [(fact.first, fact.last) for fact in a.told(StateLost)] == [(6, 6)]
        assert a.space().value["n"] < 100
    else:
        assert a.spaces.logs.floor_of(slot) == 6 and a.space().value == {"n": 105}
        a.disk.gate = lambda commits: None
        a.crash()
        assert Peer(table, "a", disk=a.disk).space().value == {"n": 105}


def test_no_bridge_stands_on_a_history_that_was_dropped_meanwhile() -> None:
    """While b waits for its own write to be durable, a is proven to have signed two histories."""
    table = Table()
    table.pushes = False
    a, b = Peer(table, "a"), Peer(table, "b")
    one, two, three = frames_of(a, 3)
    for raw in (one, two, three):
        b.receive(a.id, raw)
    table.env.run_for(0.1)
    slot = slot_of(a)
    b.disk.damage(records.FRAMES, records.frame_key(slot, 3))
    assert len(b.spaces.logs.frames_after(slot, 0, 1 << 20) or []) == 2
    b.space().counter("n").increment(100)
    proof = Proof.of(parse(two), parse(forged(a, 2, parse(one).digest, 50)))
    assert proof is not None

    def gate(commits: int) -> None:
        if not b.told(LogForked):
            b.spaces.reception.on_proof(a.id, proof)

    b.disk.gate = gate
    table.env.run_for(2.0)
    assert [fact.seq for fact in b.told(LogForked)] == [2]
    assert b.space().value == {"n": 101}
    assert [(log.floor.seq, log.head.seq) for log in inside.replicas(b.spaces)["main"].logs.values()] == [
        (1, 1),
        (1, 1),
    ]
    b.crash()
    assert Peer(table, "b", disk=b.disk).space().value == {"n": 101}


@given(st.lists(st.sampled_from(["write", "wait", "turn", "damage", "ask", "refuse", "accept"]), max_size=25))
@settings(max_examples=60)
def test_a_bridge_under_load_stands_on_what_is_durable(steps: list[str]) -> None:
    """Law: whatever comes between, heads are the document's clock, and no snapshot holds own writes not on disk."""
    table = Table()
    a = Peer(table, "a")
    frames_of(a, 3)
    slot = slot_of(a)

    def look(commits: int = 0) -> None:
        for origin, stub in Snapshot.parse(bytes(a.spaces.logs.snapshot("main"))).stubs.items():
            assert stub.last <= inside.replicas(a.spaces)["main"].logs[origin].saved.seq

    a.disk.gate = look
    for step in steps:
        match step:
            case "write":
                try:
                    a.space().counter("n").increment(1)
                except SpaceReadOnly:
                    pass
            case "wait" | "turn":
                table.env.run_for(0.3 if step == "wait" else 0.0)
            case "damage":
                a.disk.damage(records.FRAMES, records.frame_key(slot, 2))
            case "ask":
                a.spaces.logs.frames_after(slot, 0, 1 << 20)
            case _:
                a.disk.full = step == "refuse"
        look()
    a.disk.full = False
    table.env.run_for(60.0)
    a.spaces.logs.frames_after(slot, 0, 1 << 20)
    table.env.run_for(60.0)
    look()
    heads = {log.actor: log.head.seq for log in inside.replicas(a.spaces)["main"].logs.values() if log.head.seq}
    assert heads == dict(a.space().clock)


def test_own_writes_behind_a_record_that_rotted_before_anybody_had_it_are_handed_back() -> None:
    table = Table()
    table.pushes = False
    a, b = Peer(table, "a"), Peer(table, "b")
    a.space().counter("n").increment(1)
    table.env.run_for(0.01)
    a.space().register("r").set("gone")
    table.env.run_for(0.01)
    a.space().map("lights")["hall"] = "on"
    a.space().counter("n").increment(7)
    table.env.run_for(0.01)
    slot = slot_of(a)
    a.crash()
    a.disk.damage(records.FRAMES, records.frame_key(slot, 2))
    again = Peer(table, "a", disk=a.disk)
    assert [(fact.first, fact.last) for fact in again.told(WritesLost)] == [(3, 4)]
    assert "space.rejected_writes()" in again.told(WritesLost)[0].reason
    lost = [(each.seq, each.path, each.type, each.act, each.fields) for each in again.space().rejected_writes()]
    assert lost == [(3, ("lights", "hall"), "register", "write", {"value": "on"}),
                    (4, ("n",), "counter", "increment", {"amount": 7})]  # fmt: skip
    again.space().counter("n").increment(7)
    table.link_all()
    table.repair()
    assert again.space().value == b.space().value == {"n": 8}


def test_what_waits_behind_a_rotten_record_comes_back_when_a_peer_has_that() -> None:
    table, a, b = pair()
    frames_of(a, 5)
    slot = slot_of(a)
    a.crash()
    a.disk.damage(records.FRAMES, records.frame_key(slot, 3))
    again = Peer(table, "a", disk=a.disk)
    assert [each.seq for each in again.space().rejected_writes()] == [4, 5]
    table.link_all()
    table.repair()
    assert again.space().value == b.space().value == {"n": 5}
    assert again.space().rejected_writes() == []


@settings(max_examples=25, deadline=None)
@given(st.integers(1, 6), st.integers(0, 3), st.data())
def test_what_lies_behind_a_record_that_rotted_is_kept_when_the_space_is_made_anew(
    shared: int, alone: int, data: st.DataObject
) -> None:
    """Law: whatever was durable here, and is not the record itself, is everybody's once a peer has brought that one;
    until then it is named. (Found by ``chaos``, seed 20098: acknowledged writes were gone until the next start.)"""
    hole = data.draw(st.integers(1, shared), label="hole")
    cause = data.draw(st.sampled_from(["the disk refuses", "another's log forks"]), label="cause")
    table, a, b = pair()
    c = Peer(table, "c")
    table.link_all()
    theirs, log_of_c = frames_of(c, 2), slot_of(c).origin
    frames_of(a, shared)
    table.isolate(a)
    for _ in range(alone):
        a.space().counter("n").increment()
        table.env.run_for(0.01)
    slot = slot_of(a)
    a.disk.damage(records.FRAMES, records.frame_key(slot, hole))
    if cause == "the disk refuses":
        a.disk.full = True
        a.space().counter("n").increment(100)
        table.env.run_for(0.1)
        a.disk.full = False
        table.env.run_for(20.0)
    else:
        a.receive(c.id, forged(c, 2, parse(theirs[0]).digest, 50))
        table.env.run_for(0.1)
    assert a.space().value["n"] < 2 + shared + alone
    last = shared + alone
    behind = [(hole + 1, last)] if hole < last else []
    assert [(fact.first, fact.last) for fact in a.told(WritesLost)] == behind
    assert [each.seq for each in a.space().rejected_writes() if each.origin == str(slot.origin)] == [
        *range(hole + 1, last + 1)
    ]
    assert slot_of(a) != slot, "written on from there it would have two histories"
    a.space().counter("n").increment(1000)
    table.env.run_for(0.1)
    table.heal()
    table.link_all()
    table.repair()
    assert a.space().digest() == b.space().digest() == c.space().digest()
    assert a.space().value["n"] == 1000 + shared + alone + (2 if cause == "the disk refuses" else 2 + 50)
    assert a.space().rejected_writes() == []
    assert {fact.origin for each in (a, b, c) for fact in each.told(LogForked)} <= {log_of_c}


@pytest.mark.parametrize("then", ["compact", "nothing", "the disk refuses"])
def test_a_base_that_rotted_under_a_running_node_costs_nothing(then: str) -> None:
    """What is compacted next must not rest on nothing: an empty base took the place of the broken one, well formed."""
    compaction = {"fold_frames": 4, "fold_bytes": 100, "durable_every_s": 0.2}
    table, a, b = pair(**compaction)
    for _ in range(20):
        a.space().counter("n").increment()
        table.env.run_for(0.05)
    table.env.run_for(5.0)
    key = records.stream_key("main")
    assert a.disk.get(records.BASE, key) is not None
    a.disk.damage(records.BASE, key)
    if then == "the disk refuses":
        a.disk.full = True
        a.space().counter("n").increment(100)
        table.env.run_for(0.1)
        a.disk.full = False
    table.env.run_for(20.0)
    if then != "nothing":
        for _ in range(20):
            b.space().counter("n").increment()
            table.env.run_for(0.05)
        table.env.run_for(5.0)
    else:
        assert a.spaces.logs.frames_after(slot_of(a), 0, 1 << 20) is None
        a.spaces.logs.snapshot("main")  # a newcomer asks for what was compacted
        table.env.run_for(1.0)
    table.link_all()
    table.repair()
    value = {"n": 20 if then == "nothing" else 40}
    assert a.space().value == b.space().value == value
    a.crash()
    a.disk.broken.clear()  # a real one names it until it is written again
    again = Peer(table, "a", disk=a.disk, **compaction)
    assert again.space().value == value and not again.told(WritesLost)
