"""Each checker says yes to what is right and no to what is wrong, shown on histories made by hand."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.crdt.types.bounded import Bounded
from gossamer.sim import SimNode, World
from gossamer.sim.checkers import (
    Answer,
    Causality,
    Diverged,
    Operation,
    SetFull,
    Tally,
    Violated,
    Winners,
    check_floors,
    check_messages,
    check_quiet,
    check_rights,
    connected,
    linearizable,
)
from gossamer.sim.checkers.counting import SUMS_MAX
from gossamer.sim.checkers.losses import LastCopy, Losses
from gossamer.sim.checkers.steps import Steps
from tests import inside


def test_a_write_without_its_causes_is_out_of_order() -> None:
    oracle = Causality()
    oracle.wrote("a", frozenset())
    oracle.wrote("b", frozenset({"a"}))
    assert oracle.read("n1", 1, frozenset({"a"})) == ["a"]
    assert oracle.read("n1", 1, frozenset({"a", "b"})) == ["b"]
    with pytest.raises(Violated, match="without a"):
        oracle.read("n2", 1, frozenset({"b"}))
    assert oracle.read("n3", 1, frozenset({"b"}), lambda gone: gone) == ["b"]


def test_what_a_living_node_showed_it_goes_on_showing() -> None:
    oracle = Causality()
    oracle.wrote("a", frozenset())
    oracle.read("n1", 1, frozenset({"a"}))
    with pytest.raises(Violated, match="no longer shows a"):
        oracle.read("n1", 1, frozenset())
    other = Causality()
    other.wrote("a", frozenset())
    other.read("n1", 1, frozenset({"a"}))
    assert other.read("n1", 2, frozenset()) == []  # another life: what was not promised may be gone
    with pytest.raises(Violated, match="never written"):
        other.read("n1", 2, frozenset({"x"}))


def test_delivery_tells_lost_from_invented_and_how_long_it_took() -> None:
    delivery = SetFull()
    for each in "abc":
        delivery.add(each, 0.0)
    delivery.acknowledge("a", 1.0)
    delivery.acknowledge("b", 1.0)
    delivery.read([{"a"}, {"a", "b"}], 2.0)
    delivery.read([{"a", "b"}, {"a", "b"}], 3.0)
    held = delivery.judge({"a", "b"})
    held.demand(stable_within_s=1.0)
    assert held.stable_s[1.0] == 1.0 and held.stable_s[0.5] == 1.0 and not held.lost
    with pytest.raises(Violated, match="took"):
        held.demand(stable_within_s=0.5)
    assert delivery.judge({"a"}).lost == ("b",) and not delivery.judge({"a"}, excused={"b"}).lost
    assert delivery.judge({"a", "b", "x"}).invented == ("x",)
    assert delivery.judge({"a", "b"}, seen={"c"}).lost == ("c",)


@given(st.lists(st.tuples(st.integers(-5, 5), st.booleans()), max_size=10))
def test_a_counter_may_show_exactly_the_sums_that_are_possible(additions: list[tuple[int, bool]]) -> None:
    tally, sums = Tally(), {0}
    for delta, sure in additions:
        (tally.add if sure else tally.maybe)(delta)
        sums = {each + delta for each in sums} | (set() if sure else sums)
    assert {value for value in range(-60, 61) if value in tally} == sums


def test_past_its_bound_a_tally_knows_least_and_greatest() -> None:
    tally = Tally()
    for power in range(14):
        tally.maybe(1 << power)
    assert SUMS_MAX < 1 << 14 and 0 in tally and (1 << 14) - 1 in tally and 1 << 14 not in tally and -1 not in tally
    with pytest.raises(Violated, match="expected 0 to"):
        tally.demand([1 << 14])


def test_a_beaten_write_is_no_winner() -> None:
    winners = Winners()
    winners.wrote("r", "one", None)
    winners.wrote("r", "two", "one")
    winners.wrote("r", "beside", None)
    winners.demand("r", "two", {"one", "two", "beside"})
    winners.demand("r", "beside", {"one", "two", "beside"})
    winners.demand("r", "one", {"one"})  # the later one never arrived
    with pytest.raises(Violated, match="had overwritten"):
        winners.demand("r", "one", {"one", "two"})


def test_links_at_one_end_and_lonely_nodes_are_not_connected() -> None:
    with World(1) as world:
        a, b, c = world.spawn(3)
        world.run_until(connected, within=10.0)
        world.run_for(1.0)
        check_quiet(world)
        links = inside.linked(inside.dialer(a.node))
        kept = dict(links)
        del links[b.node.id]
        assert "has none" in connected.explain(world)
        links.update(kept)
        assert connected(world)
        for each in (a, b):
            del inside.linked(inside.dialer(each.node))[c.node.id]
        inside.linked(inside.dialer(c.node)).clear()
        assert connected.explain(world) == f"no route to {c.name}"
        with pytest.raises(Violated, match="messages"):
            check_messages(world, 1, factor=0.01)
        inside.stack(a.node).logs.asked[object()] = None
        with pytest.raises(Violated, match="logs asked for"):
            check_quiet(world)


def test_a_register_on_one_node_is_linearizable_and_on_two_sides_of_a_cut_it_is_not() -> None:
    """On real histories: several clients of one node, and one on each side of a cut."""
    with World(3) as world:
        a, b = world.spawn(2)
        world.run_until(connected, within=10.0)
        rng, history = world.seed.stream("story"), []

        def ask(node: SimNode, value: int | None) -> None:
            world.run_for(0.001)
            call, register = world.loop.now, node.node.register("r")
            result = register.value
            if value is not None:
                register.set(value)
            world.run_for(0.001)
            what = ("read",) if value is None else ("write", value)
            history.append(Operation(call, what, result if value is None else None, world.loop.now))

        for number in range(60):
            ask(a, number if rng.random() < 0.4 else None)
        assert linearizable(history) is Answer.YES
        with world.partition([a], [b]):
            ask(a, 1000)
            ask(b, None)
        assert linearizable(history) is Answer.NO


def test_rights_are_accounted_over_all_nodes_though_each_by_itself_is_right() -> None:
    """Two sides of a cut spend the same rights, behind the counter's back: each side shows a value above zero."""
    with World(4) as world:
        a, b = world.spawn(2)
        world.run_until(connected, within=10.0)
        a.node.bounded_counter("q").increment(10)
        world.run_until(lambda: b.node.bounded_counter("q").value == 10)
        a.node.bounded_counter("q").transfer(4, to=b.node.space().actor)
        world.run_until(lambda: b.node.bounded_counter("q").rights == 4)
        assert check_rights(world, "q") == 10
        with world.partition([a], [b]):
            a.node.bounded_counter("q").decrement(6)
            with patch.object(Bounded, "_require", lambda self, amount: None):
                b.node.bounded_counter("q").decrement(6)
            assert a.node.bounded_counter("q").value == 4 and b.node.bounded_counter("q").value == 6
            with pytest.raises(Violated, match=r"overdrawn.*-2"):
                check_rights(world, "q")
            world.run_for(3.0)


def test_what_rotted_is_excused_where_it_was_alone_until_somebody_has_it_again_and_never_in_silence() -> None:
    with World(5) as world:
        a, b = world.spawn(2)
        world.run_until(connected, within=10.0)
        losses = Losses(world)

        def write(element: str) -> None:
            space = a.node.space()
            space.set("all").add(element)
            world.run(space.flush())
            losses.wrote(element, space.actor, space.clock[space.actor])

        write("n1-1")
        world.run_until(lambda: "n1-1" in b.node.set("all"))
        with world.partition([a], [b]):
            world.run_for(6.0)
            write("n1-2")
            assert a.rot(100, spare=lambda table, key: table != "frames") == 2
            assert losses.gone == {"n1-2": LastCopy("n1", "rotted")}  # the other one b has
            with pytest.raises(Violated, match=r"n1-2 was corrupted on n1, which did not report"):
                losses.demand({"n1-1"})
            losses.demand({"n1-1", "n1-2"})
        world.run_until(lambda: "n1-2" in b.node.set("all"), within=20.0)  # a still had it in memory
        world.run_for(1.0)
        losses.look()
        assert losses.gone == {}
        a.crash("wiped")
        assert losses.gone == {}
        b.crash("wiped")
        assert losses.gone == {"n1-1": LastCopy("n2", "wiped"), "n1-2": LastCopy("n2", "wiped")}


def test_what_waits_on_a_disk_behind_a_damaged_record_is_lost_with_that_disk() -> None:
    """As chaos met it with seed 60520: a node that started again knew nothing of what it could not yet apply."""
    with World(6) as world:
        a, b = world.spawn(2)
        world.run_until(connected, within=10.0)
        losses = Losses(world)
        for element in ("n1-1", "n1-2"):
            space = a.node.space()
            space.set("all").add(element)
            losses.wrote(element, space.actor, space.clock[space.actor])
            world.run_until(lambda element=element: element in b.node.set("all"))
            world.run(b.node.space().flush())
            if element == "n1-1":
                assert b.rot(100, spare=lambda table, key: table != "frames") == 1
        a.crash("wiped")
        assert losses.gone == {"n1-1": LastCopy("n1", "wiped")}
        b.crash()
        b.restart()
        world.run_for(1.0)
        assert "n1-2" not in b.node.set("all")
        b.crash("wiped")
        assert losses.gone.keys() == {"n1-1", "n1-2"}


@pytest.mark.parametrize("end", ["crashed", "crashed twice", "paused"])
def test_a_bridge_is_no_unstable_compaction_whatever_becomes_of_its_builder(end: str) -> None:
    """Only what a node with a rotten record compacted is excused, and that also when no look meets it running."""
    with World(7) as world:
        a, b, c = world.spawn(3)
        world.run_until(connected, within=10.0)
        with world.partition([a, b], [c]):
            with world.partition([a], [b]):
                world.run_for(6.0)  # no link is left on which the frames themselves would wait
                for element in range(5):
                    a.node.set("all").add(element)
                    world.run(a.node.space().flush())
                assert a.rot(100, spare=lambda table, key: table != "frames") == 5
            world.run_until(lambda: len(b.node.set("all").value) == 5, within=20.0)
            world.run_for(0.5)  # on the disk of b too, and not on that of c
            if end == "paused":
                a.pause()
            else:
                a.crash("lost")
            if end == "crashed twice":
                a.restart()
                a.crash("lost")
            world.run_for(1.0)
            check_floors(world)
            world.damage.bridged.clear()
            world.damage.rotted.clear()
            with pytest.raises(Violated, match=r"n2 compacted \w+ up to 5; n3 has 0 of it on disk"):
                check_floors(world)


def test_what_was_handed_back_is_neither_there_nor_handed_back_again() -> None:
    with World(6) as world:
        (a,) = world.spawn(1)
        losses = Losses(world)
        for element in ("n1-1", "n1-2"):
            a.node.set("all").add(element)
            world.run(a.node.space().flush())
        assert a.rot(100, spare=lambda table, key: table != "frames" or key[-1] != 1) == 1  # that of the first one
        a.crash()
        a.restart()
        assert set(a.node.set("all")) == set()
        with pytest.raises(Violated, match=r"reported again after the app had cleared them: .'n1-2'"):
            losses.demand(set())
        losses.take_back()
        world.run_for(0.1)
        losses.demand(set())
        with pytest.raises(Violated, match=r"reported as lost, but still present: .'n1-2'"):
            losses.demand({"n1-2"})


def test_a_clock_that_means_two_things_is_found_though_nobody_is_there_at_the_same_time() -> None:
    with World(7) as world:
        a, b = world.spawn(2)
        world.run_until(connected, within=10.0)
        steps = Steps(world)
        inside.put(steps, one_in=1)
        for number in range(5):
            a.node.counter("n").increment()
            b.node.set("s").add(number)
            world.run_for(0.1)
        assert steps.compared >= 5
        doc = inside.doc(b.node.space())
        with patch.object(type(doc), "digest", lambda self: "another"), pytest.raises(Diverged, match=r"n\d at .* n2"):
            inside.changed(steps)("n2", doc)
