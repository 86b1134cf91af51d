"""Quotas: limits that all nodes keep together."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import Fact, Node, QuotaExceeded, QuotaOverdrawn, QuotaReclaimed, QuotaRevoked
from gossamer.crdt.core.errors import InvalidValue
from gossamer.mesh.extensions.quotas.names import CLOCK, INHERIT
from gossamer.mesh.extensions.quotas.quota import HAND_OVER_S, HOLDS_S, Quota
from gossamer.sim import World
from gossamer.sim.node import SimNode

KEY = "default/q"


def quota(node: SimNode, per: float | None = None) -> Quota:
    return node.node.namespace().quota("q", per=per)


def available(world: World, node: SimNode, per: float | None = None) -> int:
    """How many units ``node`` can hold at once. They are its part afterwards, and used if there is a ``per``."""

    async def hold_all() -> int:
        async with AsyncExitStack() as held:
            for count in range(100):
                try:
                    await held.enter_async_context(quota(node, per).hold())
                except QuotaExceeded:
                    return count
        raise AssertionError("there is no limit")

    return world.run_in(node, hold_all())


def give(world: World, node: SimNode, units: int, per: float | None = None) -> None:
    """Let ``node`` grant ``units``, and wait until all members have that."""
    quota(node, per).grant(units)
    world.run_for(0.5)


def events_of(*nodes: SimNode) -> list[Fact]:
    found: list[Fact] = []
    for each in nodes:
        each.node.observe(lambda event: found.append(event) if event.name.startswith("quota.") else None)
    return found


def stop(world: World, node: SimNode) -> float:
    """Stop it in order. Returns the seconds that this took."""
    began = world.now
    world.run_in(node, node.node.stop())
    took = world.now - began
    node.stop()
    return took


def kill(world: World, node: SimNode) -> Any:
    """Returns its id, when the others have seen it fail."""
    id = node.node.id
    node.kill()
    world.run_for(10.0)
    return id


def test_quotas_hold_in_a_cut_and_a_refusal_names_the_holder(world: World, mesh) -> None:
    quotas = [each.node.namespace("team").quota("tokens") for each in mesh]
    quotas[0].grant(100)
    world.run_for(0.5)

    async def take(index: int, units: int) -> None:
        await quotas[index].take(units)

    world.run(take(1, 30))
    with world.partition([mesh[0]], mesh[1:]):
        world.run_for(5.0)
        with pytest.raises(QuotaExceeded) as refused:
            world.run(take(1, 60))
        assert refused.value.holders == {mesh[0].node.id: 70}
        assert repr(mesh[0].name) in str(refused.value)
        world.run(take(0, 20))
    world.run_for(5.0)
    world.run(take(1, 50))
    world.run_for(1.0)
    assert [each.limit for each in quotas] == [0, 0, 0]


@pytest.mark.slow
@given(
    st.lists(
        st.tuples(st.sampled_from(["grant", "take", "give_back", "both", "restart"]), st.booleans(), st.integers(0, 9))
    )
)
@example([("grant", False, 9), *[("take", False, 4), ("both", False, 3)] * 2, ("take", True, 9), ("both", False, 1)])
@example([("grant", False, 9), ("take", False, 2), ("give_back", False, 9)])
@example([("grant", False, 9), ("take", True, 5), ("restart", False, 0), ("give_back", False, 4)])
@settings(max_examples=15, deadline=None)
def test_any_node_gives_back_what_was_taken_and_no_more(steps: list[tuple[str, bool, int]]) -> None:
    with World(seed=1) as world:
        nodes, granted, taken = world.spawn(2), 0, 0
        world.run_for(1.0)
        for what, at, units in steps:
            if what == "grant":
                quota(nodes[at]).grant(units)
                granted += units
            elif what == "take" and units <= granted - taken:
                world.run_in(nodes[at], quota(nodes[at]).take(units))
                taken += units
            elif what == "give_back":
                quota(nodes[at]).give_back(units)
                taken = max(0, taken - units)
            elif what == "both":
                for each in nodes:
                    quota(each).give_back(units)
                taken = max(0, taken - 2 * units)
            elif what == "restart":
                stop(world, nodes[at])
                nodes[at].restart()
            world.run_for(2.0)
            assert [quota(each).limit for each in nodes] == [granted - taken] * 2


def test_units_that_two_nodes_give_back_at_once_count_once(world: World, mesh) -> None:
    give(world, mesh[0], 10)
    world.run_in(mesh[0], quota(mesh[0]).take(4))
    world.run_for(0.5)
    events = events_of(*mesh)
    with world.partition(mesh[:2], mesh[2:]):
        for each in mesh[1:]:
            quota(each).give_back(4)
        world.run_for(2.0)
    world.run_for(10.0)
    assert QuotaOverdrawn(KEY, 4) in events
    assert available(world, mesh[0]) == 10
    world.run_in(mesh[1], quota(mesh[1]).take(7))
    world.run_for(1.0)
    assert [quota(each).limit for each in mesh] == [3, 3, 3]
    quota(mesh[2]).give_back(99)
    assert quota(mesh[2]).limit == 10


def test_a_grant_of_an_older_version_is_no_excess(world: World) -> None:
    (only,) = world.spawn(1)
    tokens = quota(only)
    tokens.grant(10)
    tokens.ledger.counter.decrement(4)
    tokens.give_back(4)
    tokens.ledger.counter.increment(4)
    assert tokens.limit == 14


@pytest.mark.parametrize("older", ["began", "took"])
def test_units_that_an_older_version_took_can_be_given_back(world: World, older: str) -> None:
    (only,) = world.spawn(1)
    tokens = quota(only)
    counter = tokens.ledger.counter  # all that an older version writes
    (counter.increment if older == "began" else tokens.grant)(10)
    counter.decrement(10)
    tokens.grant(1)
    tokens.give_back(10)
    assert tokens.limit == 11


def test_a_rate_limit_holds_over_a_restart(world: World, mesh) -> None:
    model = mesh[0].node.namespace().quota("model", per=60)
    model.grant(10)
    world.run(model.take(10))
    world.run_for(1.0)
    mesh[0].crash()
    mesh[0].restart()
    world.run_for(2.0)
    again = mesh[0].node.namespace().quota("model", per=60)
    with pytest.raises(QuotaExceeded):
        world.run(again.take(1))
    world.run_for(62.0)
    world.run(again.take(10))


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("seconds", [0.0, 4.0, 9.0])
def test_a_hold_counts_once_against_a_rate_limit_for_a_period_or_until_it_ends(
    world: World, seconds: float, fails: bool
) -> None:
    async def call() -> None:
        with suppress(LookupError):
            async with model.hold(2):
                await asyncio.sleep(seconds)
                if fails:
                    raise LookupError

    (only,) = world.spawn(1)
    model = quota(only, 6)
    model.grant(3)
    world.start_in(only, call())
    world.run_for(2.0)
    world.run_in(only, model.take())
    world.run_for(0.5)
    for now in (2.5, 3.5, 4.5, 5.5, 6.5, 7.5, 8.5, 9.5):
        assert model.free == 2 * (now > max(6, seconds)) + (now > 8), now
        world.run_for(1.0)


@pytest.mark.parametrize("per", [None, 60, 0.5])
def test_a_quota_is_shared_whatever_its_name(world: World, mesh, per: float | None) -> None:
    here, there = (each.node.namespace("per team").quota("calls per 60 s", per=per) for each in mesh[:2])
    here.grant(10)
    world.run_for(0.5)
    world.run_in(mesh[1], there.take(3))
    assert there.limit == (7 if per is None else 10)


def test_a_restarted_node_shares_without_using_quotas_itself(world: World, mesh) -> None:
    give(world, mesh[0], 5)
    mesh[0].kill()
    mesh[0].restart()
    world.run_for(2.0)
    assert available(world, mesh[1]) == 5


@pytest.mark.slow
def test_a_node_with_rights_on_its_disk_starts_without_importing_agents(tmp_path: Path) -> None:
    node = f"gossamer.Node('a', data={str(tmp_path)!r}, listen='127.0.0.1:0', discovery=False)"
    start = f"import sys, gossamer\nwith {node} as n:"
    for body in (
        "n.run(lambda n: n.namespace().quota('q').grant(1))",
        "assert n.space('mesh.quotas').live_keys() and 'gossamer.mesh.extensions.quotas.quota' not in sys.modules",
    ):
        subprocess.run([sys.executable, "-c", f"{start} {body}"], check=True)


# -- an orderly stop ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("was_restarted", [False, True])
def test_a_node_that_stops_hands_its_part_over(world: World, mesh, was_restarted: bool) -> None:
    give(world, mesh[0], 5)
    if was_restarted:
        mesh[0].kill()
        mesh[0].restart()
        world.run_for(2.0)
    assert stop(world, mesh[0]) < 0.5
    assert available(world, mesh[1]) == 5
    mesh[0].restart()
    world.run_for(2.0)
    assert quota(mesh[0]).free == 0 and quota(mesh[0]).limit == 5


@pytest.mark.parametrize("heir_restarts", [False, True])
def test_used_units_of_a_rate_limit_stay_used_after_a_hand_over(world: World, heir_restarts: bool) -> None:
    one, other = world.spawn(2)
    world.run_for(100.0)
    give(world, one, 10, per=60)
    world.run_in(one, quota(one, 60).take(7))
    stop(world, one)
    if heir_restarts:
        other.crash()
        other.restart()
    world.run_for(58.0)
    assert available(world, other, 60) == (0 if heir_restarts else 3)
    world.run_for(5.0)
    assert available(world, other, 60) == (10 if heir_restarts else 7)


@pytest.mark.parametrize(("seconds", "handed"), [(HOLDS_S / 2, 5), (3600.0, 3)])
def test_a_stop_waits_for_held_units_and_keeps_those_still_held(
    world: World, mesh, seconds: float, handed: int
) -> None:
    async def job() -> None:
        async with quota(mesh[0]).hold(2):
            await asyncio.sleep(seconds)

    give(world, mesh[0], 5)
    id = mesh[0].node.id
    world.start_in(mesh[0], job())
    world.run_for(0.1)
    assert stop(world, mesh[0]) < min(seconds, HOLDS_S) + 0.5
    assert available(world, mesh[1]) == handed
    mesh[1].node.retire(id)
    assert available(world, mesh[1]) == 5


def test_when_all_stop_at_once_they_keep_their_parts_and_are_quick(world: World, mesh) -> None:
    for each in mesh:
        give(world, each, 2)
    stops = [world.start_in(each, each.node.stop()) for each in mesh]
    world.run_until(lambda: all(each.done() for each in stops), within=0.5)
    for each in mesh:
        each.stop()
    for each in mesh:
        each.restart()
    world.run_for(2.0)
    assert available(world, mesh[0]) == 6


@pytest.mark.parametrize("delay_ms", range(0, 400, 50))
def test_an_heir_that_stops_at_any_moment_passes_the_rights_on(world: World, delay_ms: int) -> None:
    first, heir = world.spawn(2)
    world.run_for(1.0)
    (stays,) = world.spawn(1)  # the member that has been alive longest is preferred
    world.run_for(2.0)
    give(world, first, 5)
    with world.latency(0.05), first.slow_disk(0.05):
        stopping = world.start_in(first, first.node.stop())
        world.run_for(delay_ms / 1000)
        stop(world, heir)
        world.run_until(stopping.done)
    assert available(world, stays) == 5


@pytest.mark.parametrize("server_data", ["data", None])
def test_rights_go_to_a_member_without_a_disk_only_from_another_one(world: World, server_data: str | None) -> None:
    (server,), (script,) = world.spawn(1, data=server_data), world.spawn(1, data=None)
    world.run_for(2.0)
    give(world, server, 5)
    stop(world, server)
    assert quota(script).free == (0 if server_data else 5)
    if server_data:
        stop(world, script)
        server.restart()
        assert available(world, server) == 5


@pytest.mark.parametrize("full", [1, 2])
def test_a_member_with_a_full_disk_inherits_nothing(world: World, mesh, full: int) -> None:
    give(world, mesh[0], 10)
    with mesh[full].failing_disk():
        stop(world, mesh[0])
        assert available(world, mesh[3 - full]) == 10


def test_a_stop_is_bounded_when_no_member_answers(world: World) -> None:
    first, *others = world.spawn(6)
    world.run_for(2.0)
    give(world, first, 5)
    with world.partition([first], others):
        assert stop(world, first) < HAND_OVER_S + 1.5
    first.restart()
    world.run_for(5.0)
    assert available(world, others[0]) == 5


def test_an_older_member_is_passed_over(world: World, mesh) -> None:
    for each in mesh[1:]:
        each.node.on(INHERIT)(unknown)
    (newest,) = world.spawn(1)
    world.run_for(2.0)
    give(world, mesh[0], 5)
    assert stop(world, mesh[0]) < 0.5
    assert quota(newest).free == 5


async def unknown(_: Any) -> None:
    raise LookupError("as in a version that does not know this request")


async def test_a_hand_over_between_real_nodes() -> None:
    local: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False}
    async with Node("stays", **local) as stays:
        async with Node("leaves", bootstrap=stays.addresses, **local) as leaves:
            await leaves.wait_for_members(2, timeout=None)
            leaves.namespace().quota("q").grant(3)
            await leaves.space("mesh.quotas").confirm("all", timeout=None)
        assert stays.namespace().quota("q").free == 3


# -- retirement --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_written", [False, True])
def test_the_part_of_a_retired_node_is_reclaimed_and_not_its_own_when_it_returns(
    world: World, mesh, has_written: bool
) -> None:
    """Retiring closes only a log that has writes. A node that was just handed rights has none."""
    give(world, mesh[0 if has_written else 1], 5)
    assert available(world, mesh[0]) == 5
    world.run_for(1.0)
    id, events = kill(world, mesh[0]), events_of(*mesh[1:])
    assert available(world, mesh[1]) == 0
    mesh[2].node.retire(id)
    world.run_for(1.0)
    assert available(world, mesh[1]) == 5
    mesh[0].restart()
    returned = events_of(mesh[0])
    world.run_for(3.0)
    assert quota(mesh[0]).free == 0
    assert [available(world, each) for each in mesh] == [5, 5, 5] == [quota(each).limit for each in mesh]
    assert (events, returned) == ([QuotaReclaimed(KEY, 5)], [QuotaRevoked(KEY, 5)])


def test_members_that_need_the_part_at_the_same_moment_reclaim_it_once(world: World) -> None:
    dead, *others = world.spawn(5)
    world.run_for(2.0)
    give(world, dead, 8)
    id, events = kill(world, dead), events_of(*others)
    for each in others:
        each.node.retire(id)
    takes = [world.start_in(each, quota(each).take(2)) for each in others]
    world.run_until(lambda: all(each.done() for each in takes), within=5.0)
    world.run_for(1.0)
    assert events == [QuotaReclaimed(KEY, 8)] and quota(others[0]).limit == 0


def test_only_the_side_with_a_majority_reclaims(world: World) -> None:
    dead, alone, *others = world.spawn(4)
    world.run_for(2.0)
    give(world, dead, 5)
    id = kill(world, dead)
    with world.partition([alone], others):
        for each in (alone, *others):
            each.node.retire(id)
        assert available(world, alone) == 0  # it has not noticed the cut
        alone.crash()
        alone.restart()  # and now it knows the others only from its disk
        world.run_for(20.0)
        assert (available(world, alone), available(world, others[0])) == (0, 5)
    world.run_for(20.0)
    assert available(world, alone) == 5


@pytest.mark.parametrize("returns", [False, True])
def test_the_claim_of_a_node_that_failed_ends_when_it_is_retired_or_returns(world: World, returns: bool) -> None:
    dead, claimant, other, *slow = world.spawn(5)
    world.run_for(2.0)
    give(world, dead, 5)
    other.node.retire(kill(world, dead))
    world.run_for(1.0)
    for each in slow:
        each.pause(0.5)
    world.start_in(claimant, quota(claimant).take())
    world.run_until(lambda: quota(other).ledger.claimants, within=0.5)
    id = kill(world, claimant)
    assert available(world, other) == 0
    if returns:
        claimant.restart()
    else:
        other.node.retire(id)
    world.run_for(3.0)
    assert available(world, other) == 5


def test_a_take_that_is_cancelled_withdraws_its_claim(world: World, mesh) -> None:
    give(world, mesh[0], 5)
    mesh[1].node.retire(kill(world, mesh[0]))
    mesh[2].pause(0.5)
    with pytest.raises(TimeoutError):
        world.run_in(mesh[1], asyncio.wait_for(quota(mesh[1]).take(), 0.2))
    assert not quota(mesh[1]).ledger.claimants
    world.run_for(1.0)
    assert available(world, mesh[2]) == 5


def test_older_members_do_not_count_towards_the_majority(world: World, mesh) -> None:
    give(world, mesh[0], 5)
    mesh[2].node.on(CLOCK)(unknown)
    mesh[1].node.retire(kill(world, mesh[0]))
    assert available(world, mesh[1]) == 0
    mesh[2].stop()
    mesh[2].restart()
    world.run_for(2.0)
    assert available(world, mesh[1]) == 5


def test_a_rate_limit_is_whole_one_period_after_a_retirement(world: World, mesh) -> None:
    """The other members have not used any quota."""
    give(world, mesh[0], 10, per=60)
    mesh[1].node.retire(kill(world, mesh[0]))
    world.run_for(59.0)
    assert available(world, mesh[2], 60) == 0
    world.run_for(5.0)
    assert available(world, mesh[2], 60) == 10


@pytest.mark.parametrize("restarts", [False, True])
def test_what_a_retired_node_used_up_behind_a_cut_is_reported_and_deducted(world: World, mesh, restarts: bool) -> None:
    away, one, _ = mesh
    give(world, away, 10)
    events = events_of(one)
    with world.partition([away], mesh[1:]):
        world.run_in(away, quota(away).take(4))
        world.run_for(20.0)
        one.node.retire(away.node.id)
        world.run_in(one, quota(one).take(9))
        if restarts:
            away.kill()
    if restarts:
        away.restart()
    world.run_for(20.0)
    assert events == [QuotaReclaimed(KEY, 10), QuotaOverdrawn(KEY, 4)]
    assert [available(world, each) for each in mesh] == [0, 0, 0]
    away.kill()
    away.restart()  # it is not charged again
    world.run_for(5.0)
    give(world, one, 10)
    assert available(world, away) == quota(away).limit == 7


def test_a_part_that_both_sides_of_a_long_cut_reclaimed_is_reported_and_repaid(world: World) -> None:
    """A member without a disk no longer counts after a minute, so each side has a majority."""
    dead, one, other = world.spawn(3, data=None)
    world.run_for(2.0)
    give(world, dead, 5)
    one.node.retire(kill(world, dead))
    world.run_for(1.0)
    events = events_of(one, other)
    with world.partition([one], [other]):
        world.run_for(90.0)
        assert available(world, one) == available(world, other) == 5
    world.run_for(90.0)
    assert QuotaOverdrawn(KEY, 5) in events
    assert available(world, one) == available(world, other) == quota(one).limit == 5


@pytest.mark.parametrize("fault", ["refused write", "wiped"])
def test_rights_of_a_former_log_return_but_not_while_they_are_held(world: World, mesh, fault: str) -> None:
    async def job() -> None:
        async with quota(mesh[0]).hold(5):
            await asyncio.sleep(30.0)

    give(world, mesh[0], 5)
    actor = mesh[0].node.space("mesh.quotas").actor
    if fault == "wiped":
        mesh[0].crash("wiped")
        mesh[0].restart()
    else:
        world.start_in(mesh[0], job())
        with mesh[0].failing_disk():
            quota(mesh[0]).grant(1)
            world.run_for(1.0)
        world.run_for(10.0)
        assert available(world, mesh[1]) == available(world, mesh[1]) == 0
    world.run_for(30.0)
    assert mesh[0].node.space("mesh.quotas").actor != actor
    assert available(world, mesh[1]) == 5


@given(st.lists(st.tuples(st.integers(0, 3), st.integers(0, 2)), min_size=4, max_size=6))
@example([(2, 0)] * 3 + [(0, 1)] * 2)
@example([(0, 1)] * 6)
@settings(max_examples=4, deadline=None)
def test_a_node_gets_all_free_units_wherever_they_are(parts: list[tuple[int, int]]) -> None:
    with World(seed=1) as world:
        taker, *holders = world.spawn(len(parts) + 1)
        world.run_for(2.0)
        for node, (used, free) in zip(holders, parts, strict=True):
            give(world, node, used + free, 600)
            world.run_in(node, quota(node, 600).take(used))
        began = world.now
        world.run_in(taker, quota(taker, 600).take(sum(free for _, free in parts)))
        assert world.now - began < 1.0


def test_repeated_refusals_ask_few_holders_and_each_in_turn(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    taker, *holders = world.spawn(7)
    world.run_for(2.0)
    for each in holders:
        give(world, each, 1)
    asked: list[Quota] = []

    async def refuse(self: Quota, wanted: int, actor: str) -> int:
        asked.append(self)
        return 0

    monkeypatch.setattr(Quota, "share", refuse)
    assert [available(world, taker) for _ in range(3)] == [0, 0, 0]
    assert [asked.count(quota(each)) for each in holders] == [2] * 6


@settings(max_examples=4, deadline=None)
@given(limit=st.integers(1, 4), busy=st.lists(st.integers(0, 2), min_size=4, max_size=8), seed=st.integers(0, 99))
@example(4, [0, 0, 0, 0, 1], 0)
@example(1, [0, 0, 0, 0], 0)
def test_callers_that_hold_again_and_again_leave_a_turn_to_each(limit: int, busy: list[int], seed: int) -> None:
    served, holding, counts = set(), set(), set()

    async def work(number: int, node: SimNode) -> None:
        while len(served) < len(busy):
            async with quota(node).hold(wait=600):
                served.add(number)
                holding.add(number)
                counts.add(len(holding))
                await asyncio.sleep(1.0)
                holding.remove(number)

    with World(seed) as world:
        nodes = world.spawn(3)
        world.run_for(2.0)
        give(world, nodes[0], limit)
        for number, at in enumerate(busy):
            world.start_in(nodes[at], work(number, nodes[at]))
        world.run_until(lambda: len(served) == len(busy), within=300.0)
    assert max(counts) <= limit


def test_a_negative_amount_is_refused_with_what_to_do(world: World) -> None:
    (node,) = world.spawn(1)
    for call in (quota(node).grant, quota(node).give_back):
        with pytest.raises(InvalidValue, match=r"take\(\) lowers"):
            call(-2)
    with pytest.raises(InvalidValue, match="lowered"):
        quota(node, 60).grant(-2)


@pytest.mark.parametrize("workers", [4, 8, 16])
def test_small_takes_leave_a_rate_limit_to_an_earlier_large_one(world: World, workers: int) -> None:
    [node] = world.spawn(1)
    world.run_for(12.0)
    give(world, node, 1000, per=60)

    async def work() -> None:
        while True:
            await quota(node, 60).take(50, wait=600)
            await asyncio.sleep(3)

    for _ in range(workers):
        world.start_in(node, work())
        world.run_for(19.0)
    world.run_for(70.0)
    large = world.start_in(node, quota(node, 60).take(400, wait=600))
    world.run_until(large.done, within=180.0)
    large.result()
