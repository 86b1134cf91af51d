"""Links on demand and relayed requests, in meshes that are small but not fully linked."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from gossamer import AnswerLost, Node
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.protocol.hyparview import HyParViewConfig
from gossamer.mesh.protocol.stack import StackConfig
from gossamer.mesh.protocol.swim import SwimConfig
from gossamer.sim.node import SimNode
from gossamer.sim.world import World
from gossamer.transport.config import DialerConfig
from tests.sim.scenarios.size import is_one_mesh

FEW_LINKS = StackConfig(
    hyparview=HyParViewConfig(full_members_max=3, active_min=3, active_max=3, links_max=4),
    swim=SwimConfig(unlinked_members_max=2),
)
SEEDS = [0, *(pytest.param(each, marks=pytest.mark.soak) for each in range(1, 12))]
ONE_CACHED = {"cached_links": 1}
FIVE_OPEN = {"cached_links": 1, "open_links_max": 5}


@contextmanager
def mesh(seed: int = 0, **dialer: Any) -> Iterator[tuple[World, Counter[object]]]:
    """Nine nodes, and how often each request was handled."""
    handled = Counter[object]()

    async def echo(request: Any) -> object:
        handled[request.body[0]] += 1
        await asyncio.sleep(request.body[1])
        return request.body[0]

    def program(name: str, **options: Any) -> Node:
        config = NodeConfig(stack=FEW_LINKS, dialer=DialerConfig(**dialer))
        node = Node(name, secret="the secret of a world", config=config, **options)
        node.on("echo")(echo)
        return node

    with World(seed, program=program, latency=(0.005, 0.005)) as world:
        world.spawn(9)
        world.run_for(4.0)
        world.run_until(is_one_mesh)
        yield world, handled
    assert set(handled.values()) <= {1}


def strangers(world: World) -> tuple[SimNode, SimNode]:
    one = world.nodes[0]
    return one, next(each for each in world.nodes[1:] if each.node.id not in one.inside.dialer.links)


async def ask(one: SimNode, other: SimNode, word: object, takes: float = 0.0, after: float = 0.0) -> None:
    await asyncio.sleep(after)
    assert await one.node.request(other.name, "echo", [word, takes], timeout=60.0) == word


def cached(node: SimNode) -> int:
    return len(node.inside.dialer.links) - len(node.inside.stack.links)


def test_a_link_on_demand_is_outside_the_overlay_costs_nothing_while_idle_and_ends() -> None:
    with mesh(cached_idle_s=4.0) as (world, _):
        one, other = strangers(world)
        world.run_in(one, ask(one, other, "long", takes=5.5))
        path = world.network.path(one.machine, other.machine)
        before = path.frames
        one.node.counter("n").increment()
        world.run_for(3.0)
        assert (cached(one), cached(other), path.frames) == (1, 1, before)
        world.run_for(2.0)
        assert cached(one) == cached(other) == 0


def ask_while_nodes_join(seed: int, limits: dict[str, int]) -> None:
    """Make 200 requests, all of which must succeed."""
    with mesh(seed, **limits) as (world, handled):
        rng, calls = world.seed.stream("calls"), []
        for number in range(200):
            one, other = rng.sample(world.nodes, 2)
            calls.append(world.start_in(one, ask(one, other, number, rng.choice([0, 0, 0.4]), rng.uniform(0, 3))))
        world.run_for(1.0)
        world.spawn(2)
        world.run_until(lambda: all(each.done() for each in calls), within=5.0)
        world.run_until(lambda: max(map(cached, world.nodes)) <= 1, within=2.0)
        world.run_until(is_one_mesh)
        assert len(handled) == 200


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("limits", [ONE_CACHED, FIVE_OPEN])
def test_no_request_is_lost_while_links_are_released_evicted_and_refused(seed: int, limits: dict[str, int]) -> None:
    ask_while_nodes_join(seed, limits)


def test_no_request_fails_just_after_two_nodes_have_joined() -> None:
    ask_while_nodes_join(305700, FIVE_OPEN)


def test_a_release_that_crosses_a_promotion_loses_no_request() -> None:
    ask_while_nodes_join(832437, ONE_CACHED)


def test_a_relayed_request_that_overtakes_the_close_of_a_released_link_is_answered() -> None:
    ask_while_nodes_join(2347, FIVE_OPEN)


def test_an_idle_link_that_was_cut_is_replaced_by_relays_and_comes_back() -> None:
    with mesh() as (world, _):
        one, other = strangers(world)
        world.run_in(one, ask(one, other, "before"))
        with world.partition([one], [other]):
            world.run_for(4.0)
            world.run_in(one, ask(one, other, "cut"), within=2.0)
            world.run_in(one, ask(one, other, "again"), within=0.3)
        world.run_until(lambda: other.node.id in one.inside.dialer.links, within=4.0)


def test_a_cut_under_a_request_ends_it_before_its_timeout() -> None:
    with mesh() as (world, _):
        one, other = strangers(world)
        world.run_in(one, ask(one, other, "before"))
        with world.partition([one], [other]):
            with pytest.raises(AnswerLost):
                world.run_in(one, ask(one, other, "cut"), within=3.5)
            world.run_in(one, ask(one, other, "again"), within=1.0)


@pytest.mark.parametrize("seed", SEEDS)
def test_requests_and_replies_that_a_frozen_relay_holds_are_sent_again_and_handled_once(seed: int) -> None:
    with mesh(seed, open_links_max=0) as (world, _):
        one, other = strangers(world)
        world.partition([one], [other])  # the overlay could link them, and the receiver would be frozen
        world.run_in(one, ask(one, other, "before"))
        calls = [world.start_in(one, ask(one, other, "x" * 5000 + str(at), 0.2, at / 20)) for at in range(12)]
        paths = {each: world.network.path(one.machine, each.machine) for each in world.nodes[1:]}
        world.run_for(0.3)
        max(paths, key=lambda each: paths[each].bytes).pause(2.5)
        world.run_until(lambda: all(each.done() for each in calls), within=2.4)
        world.run_for(3.0)  # it passes on what it has held


def test_a_relayed_request_is_not_sent_again_to_a_receiver_that_has_restarted() -> None:
    with mesh(open_links_max=0) as (world, handled):
        one, other = strangers(world)

        async def lost() -> None:
            with pytest.raises(AnswerLost):
                await ask(one, other, "once", takes=1.0)

        call = world.start_in(one, lost())
        world.run_until(lambda: handled)
        other.crash()
        other.restart()
        world.run_until(call.done, within=5.0)
