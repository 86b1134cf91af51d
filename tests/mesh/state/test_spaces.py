"""Spaces: what one writes the others read, in any order of arrival, and nothing leaves before it is durable."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.crdt import Document
from gossamer.mesh.base.errors import TooManySpaces
from gossamer.mesh.base.state_config import FRAME_OPERATIONS, TURN_NS_MAX, StateConfig
from gossamer.mesh.protocol.effects import Gap, Held, Implied, Repeated
from gossamer.mesh.protocol.facts import (
    ClockAhead,
    ClockUnset,
    Dropped,
    SpaceStalled,
)
from gossamer.mesh.state.disk.journal import DEFERRED_BYTES_MAX, Journal
from gossamer.transport.base import SECOND
from gossamer.transport.frame import GENESIS, parse
from tests import inside
from tests.mesh.state.harness import Peer, Table, forged, frames_of, pair, sealed, slot_of


def test_what_one_writes_the_other_reads() -> None:
    table, a, b = pair()
    a.space().counter("hits").increment(3)
    a.space().set("tags").add("x")
    b.space().map("lights")["hall"] = "on"
    table.env.run_for(0.1)
    assert a.space().value == b.space().value == {"hits": 3, "tags": ["x"], "lights": {"hall": "on"}}
    assert a.space().digest() == b.space().digest()
    assert a.space().clock == b.space().clock
    assert a.credit == b.credit == 0
    assert not a.faults + b.faults


def test_nothing_leaves_before_it_is_durable() -> None:
    table, a, b = pair()
    on_disk: list[bool] = []
    a.disk.gate = lambda commits: on_disk.append(bool(table.carried) or bool(a.fed(Held)))
    a.space().counter("hits").increment()
    table.env.run_for(0.1)
    assert on_disk[0] is False
    assert b.space().counter("hits").value == 1


def test_many_writes_share_a_signature_and_a_commit() -> None:
    table, a, _ = pair()
    for _ in range(600):
        a.space().counter("hits").increment()
    table.env.run_for(0.1)
    held = [(event.first, event.head.seq) for event in a.fed(Held)]
    assert held == [(1, 256), (257, 512), (513, 600)]


def test_a_transaction_is_one_item_and_all_or_nothing() -> None:
    table, a, b = pair()
    with a.space().transaction():
        a.space().counter("x").increment()
        a.space().counter("y").increment()
    with pytest.raises(RuntimeError, match="no"), a.space().transaction():
        a.space().counter("x").increment(100)
        raise RuntimeError("no")
    table.env.run_for(0.1)
    assert b.space().value == a.space().value == {"x": 1, "y": 1}
    assert parse(a.spaces.logs.frames_after(slot_of(a), 0, 1 << 20)[0]).items == 1  # type: ignore[index]


def test_a_space_nobody_here_asked_for_is_replicated_all_the_same() -> None:
    table, a, b = pair()
    a.space("elsewhere").flag("f").enable()
    table.env.run_for(0.1)
    assert b.space("elsewhere").value == {"f": True}
    assert b.space("elsewhere") is b.space("elsewhere")


def test_there_is_a_ceiling_of_spaces_here_and_from_outside() -> None:
    table, a, b = pair(spaces_max=2)
    for name in ("one", "two"):
        a.space(name)
    with pytest.raises(TooManySpaces, match="already has 2 spaces"):
        a.space("three")
    b.space("x")
    b.space("y").counter("n").increment()
    table.env.run_for(0.1)
    assert [fact.reason for fact in a.told(Dropped)] == ["spaces_max"]
    with pytest.raises(ValueError, match="1 to 128"):
        a.space("")


# -- order, repeats, gaps --------------------------------------------------------------------------------------------


def test_a_frame_too_early_waits_and_its_gap_is_told() -> None:
    table = Table()
    table.pushes = False
    a, b = Peer(table, "a"), Peer(table, "b")
    first, second, third = frames_of(a, 3)
    for raw in (third, second):
        b.receive(a.id, raw)
    table.env.run_for(0.1)
    assert b.space().value == {}
    assert [gap.first for gap in b.fed(Gap)] == [3, 2]
    b.receive(a.id, first)
    table.env.run_for(0.1)
    assert b.space().value == {"n": 3}
    assert [held.first for held in b.fed(Held)] == [1, 2, 3]


def test_a_repeat_is_told_and_changes_nothing_also_while_the_first_is_being_verified() -> None:
    table = Table()
    table.pushes = False
    a, b = Peer(table, "a"), Peer(table, "b")
    (raw,) = frames_of(a, 1)
    b.receive(a.id, raw)
    b.receive(a.id, raw)
    table.env.run_for(0.1)
    b.receive(a.id, raw)
    table.env.run_for(0.1)
    assert b.space().value == {"n": 1}
    assert len(b.fed(Repeated)) == 2
    assert b.credit == 0


@pytest.mark.parametrize("are_slow", [False, True])
@pytest.mark.parametrize("first", [0, 1, 15])
def test_a_turn_of_the_loop_takes_in_a_few_small_frames(
    first: int, are_slow: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """However many there are, and also if all but the ``first`` were here before and waited for these. Of frames that
    take long, however small, it takes fewer."""
    table = Table()
    table.pushes = False
    a, b, c = (Peer(table, name) for name in "abc")
    ours, others = frames_of(a, 200), frames_of(c, 8)
    for raw in ours[first:] if first else ():
        b.receive(a.id, raw)
    table.env.run_for(0.1)
    apply = Document.apply

    def slowly(*arguments: Any, **named: Any) -> Any:
        table.env.world.mono += TURN_NS_MAX // 2
        return apply(*arguments, **named)

    monkeypatch.setattr(Document, "apply", slowly if are_slow else apply)
    for raw in (*ours[: first or None], *others):
        b.receive(a.id, raw)
    most = seen = 0
    while seen < len(ours) + len(others):
        table.env.turn()
        value = b.space().counter("n").value
        most, seen = max(most, value - seen), value
    assert most * FRAME_OPERATIONS <= 2 * StateConfig().apply_ops_per_turn
    assert most <= 6 or not are_slow


def test_frames_that_waited_go_to_the_disk_no_faster_than_others() -> None:
    """16 MB that had waited for a snapshot went into the journal at once, and a flush waited for all of them."""
    table = Table()
    table.pushes = False
    a, b = (Peer(table, name, fold_bytes=1 << 30) for name in "ab")
    count, size = 30, 100_000
    for number in range(count):
        a.space().register(str(number)).set(bytes(size))
        table.env.run_for(0.01)
    first, *others = a.spaces.logs.frames_after(slot_of(a), 0, 1 << 30)
    for raw in others:
        b.receive(a.id, raw)
    table.env.run_for(0.1)
    b.receive(a.id, first)
    while len(b.space().value) < count:
        assert b.spaces.journal.backlog < DEFERRED_BYTES_MAX + 2 * size
        table.env.turn()


@pytest.mark.parametrize("first", [0, 1], ids=["in order", "after a gap"])
def test_many_frames_pause_after_a_full_turn_as_long_as_the_journal_asks(first: int, monkeypatch) -> None:
    monkeypatch.setattr(Journal, "give_way_ns", lambda journal, began_ns: SECOND)
    table = Table()
    table.pushes = False
    a, b = Peer(table, "a"), Peer(table, "b")
    frames = frames_of(a, 100)
    for raw in frames[first:]:
        b.receive(a.id, raw)
    if first:
        table.env.run_for(10.0)
        b.receive(a.id, frames[0])
    table.env.run_for(0.5)
    assert 0 < b.space().value["n"] < 50
    table.env.run_for(10.0)
    assert b.space().value == {"n": 100}


def test_what_was_set_aside_and_came_again_is_let_go_of() -> None:
    """Else it took room from what really has to wait, for good."""
    table = Table()
    table.pushes = False
    a, b = Peer(table, "a"), Peer(table, "b")
    frames = frames_of(a, 100)
    for raw in frames[1:]:
        b.receive(a.id, raw)
    table.env.run_for(0.1)
    for raw in (frames[-1], frames[0], *frames[20:50]):  # the second frees more than a turn takes
        b.receive(a.id, raw)
    table.env.run_for(0.1)
    assert b.space().value == {"n": 100}
    assert not len(inside.replicas(b.spaces)["main"].early)


def test_a_change_waits_for_its_causes() -> None:
    table = Table()
    a, b, c = (Peer(table, name) for name in "abc")
    table.link_all()
    table.isolate(c)
    a.space().set("s").add("x")
    table.env.run_for(0.1)
    b.space().set("s").discard("x")
    table.env.run_for(0.1)
    from_a = a.spaces.logs.frames_after(slot_of(a), 0, 1 << 20)
    from_b = b.spaces.logs.frames_after(slot_of(b), 0, 1 << 20)
    assert from_a is not None
    assert from_b is not None
    c.receive(b.id, from_b[0])
    table.env.run_for(0.1)
    assert not c.fed(Held)
    assert c.fed(Implied) == [Implied(b.id, slot_of(a), 1)]
    c.receive(b.id, from_a[0])
    table.env.run_for(0.1)
    assert c.space().value == b.space().value == {}
    assert c.space().digest() == b.space().digest()


ACTS = st.sampled_from(["count", "add", "discard", "put", "delete", "wait"])


OPERATIONS = st.lists(st.tuples(st.integers(0, 2), ACTS, st.integers(0, 3)), max_size=40)


@settings(max_examples=40, deadline=None)
@given(operations=OPERATIONS, seed=st.integers(0, 1000))
def test_loss_and_disorder_cost_nothing_but_time(operations: list[tuple[int, str, int]], seed: int) -> None:
    table = Table(seed)
    table.loss, table.delay_ms = 0.3, 30
    peers = [Peer(table, name, seal_items=4, fold_frames=6) for name in "abc"]
    table.link_all()
    for who, what, number in operations:
        space = peers[who].space()
        match what:
            case "count":
                space.counter("n").increment(number)
            case "add":
                space.set("s").add(number)
            case "discard":
                space.set("s").discard(number)
            case "put":
                space.map("m")[str(number)] = who
            case "delete":
                space.delete("s" if number else "m")
            case "wait":
                table.env.run_for(number * 0.9)
    table.repair()
    a, b, c = (peer.space() for peer in peers)
    assert a.clock == b.clock == c.clock
    assert a.digest() == b.digest() == c.digest()
    assert a.value == b.value == c.value
    assert not [fault for peer in peers for fault in peer.faults]
    assert not [fact for peer in peers for fact in peer.facts]


# -- what this version does not understand, or believe ----------------------------------------------------------------


def test_an_operation_newer_than_this_version_stalls_its_log_loudly_and_once() -> None:
    table = Table()
    table.pushes = False
    a, b = Peer(table, "a"), Peer(table, "b")
    (one,) = frames_of(a, 1)
    newer = sealed(a, 2, parse(one).digest, [msgpack.packb([0, 1, [[99, "key", "what this means is not known yet"]]])])
    later = forged(a, 3, parse(newer).digest, 5)
    for raw in (one, newer, later, newer):
        b.receive(a.id, raw)
        table.env.run_for(0.1)
    assert [(fact.origin, fact.seq) for fact in b.told(SpaceStalled)] == [(slot_of(a).origin, 2)]
    assert b.space().value == {"n": 1}
    assert b.spaces.logs.frames_after(slot_of(a), 1, 1 << 20) == []
    assert not b.faults
    assert b.credit == 0


@pytest.mark.parametrize("body", [b"\xc1", b"\x01", b"\x93\x00\x01\x90", b"\x93\x00\x01\x91\x01", b"\x80"])
def test_a_body_that_holds_no_changes_is_the_peers_fault_and_changes_nothing(body: bytes) -> None:
    table = Table()
    a, b = Peer(table, "a"), Peer(table, "b")
    a.space()
    b.receive(a.id, sealed(a, 1, GENESIS, [body]))
    table.env.run_for(0.1)
    assert len(b.faults) == 1
    assert b.space().value == {}
    assert b.credit == 0


def test_a_node_in_1970_reports_its_own_clock() -> None:
    table, a, b = pair()
    b.env.skew_ns = -b.env.now()
    for name in ("main", "other"):
        a.space(name).register("r").set("today")
    table.env.run_for(0.1)
    assert len(b.told(ClockUnset)) == 1
    assert not b.told(ClockAhead) + a.told(ClockAhead) + a.told(ClockUnset)


def test_a_clock_far_ahead_is_reported_and_its_writes_count() -> None:
    table, a, b = pair()
    a.env.skew_ns = 7200 * SECOND
    a.space().register("r").set("future")
    table.env.run_for(0.1)
    assert b.space().value == {"r": "future"}
    (ahead,) = b.told(ClockAhead)
    assert 7_190_000 < ahead.by_ms <= 7_200_000
    b.space().register("r").set("later")
    table.env.run_for(0.1)
    assert a.space().value == b.space().value == {"r": "later"}
