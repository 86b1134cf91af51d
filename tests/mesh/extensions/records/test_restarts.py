"""Members that stop and start one after the other, beside members without a disk or with a wrong clock."""

from __future__ import annotations

from contextlib import suppress
from itertools import permutations

import pytest

from gossamer import Agent, KeepersUnreachable, Node, TaskContext
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import (
    SECRET,
    Shop,
    keepers_of,
    owner_of,
    result_of,
    start,
    submit,
    waiting_order,
)

DAY = 86_400.0


@pytest.mark.parametrize("servers", [1, 3])
def test_a_member_without_a_disk_inherits_nothing(world: World, servers: int) -> None:
    shop = Shop()
    nodes = start(world, servers, shop)
    (script,) = world.spawn(1, program=lambda name, **options: Node(name, secret=SECRET, **options), data=None)
    ended = submit(world, nodes[0])
    waiting = waiting_order(world, nodes[0])
    for node in [*nodes, script]:
        node.stop()
        world.run_for(3.0)
    for node in nodes:
        node.restart()
    world.run_for(3.0)
    world.run(nodes[0].node.task(waiting.id).answer(True))
    assert [result_of(world, nodes[0], task) for task in (ended, waiting)] == ["pay", "pay"] and shop.ran["pay"] == 2


@pytest.mark.parametrize("order", [*permutations(range(3))], ids=str)
def test_a_key_gives_one_task_in_any_order_of_starts(world: World, order: tuple[int, ...]) -> None:
    """The node that stops last has the only copy."""
    shop = Shop()
    nodes = start(world, 3, shop)
    task = waiting_order(world, nodes[0], key="k")
    for node in nodes:
        node.stop()
        world.run_for(1.0)
    for count, number in enumerate(order, 1):
        node = nodes[number]
        node.restart()
        world.run_for(70.0)
        if 2 in order[:count]:
            assert waiting_order(world, node, key="k").id == task.id
        else:
            with pytest.raises(KeepersUnreachable, match=r"this key.* n[23]"):
                waiting_order(world, node, key="k")
            with pytest.raises(KeepersUnreachable):
                world.run(node.node.task(task.id).refresh())
    assert shop.ran == {"step 0": 1}
    nodes[2].kill()
    world.run_for(10.0)
    assert result_of(world, nodes[0], submit(world, nodes[0], key="new")) == "pay", "its successors are forgotten"


def test_a_key_is_refused_while_all_of_its_keepers_are_down(world: World) -> None:
    shop = Shop()
    *lost, a, _ = start(world, 5, shop)
    keys = [*map(str, range(30))]
    for key in keys:
        submit(world, a, key=key)
    world.run_for(3.0)
    for keeper in lost:
        keeper.kill()
    world.run_for(10.0)
    found = []
    for key in keys:
        with suppress(KeepersUnreachable):
            found.append(submit(world, a, key=key))
    world.run_for(3.0)
    assert shop.ran["pay"] == len(keys) > len(found) > len(keys) // 2
    for keeper in lost:
        a.node.retire(keeper.name)
    world.run_for(3.0)
    assert all(submit(world, a, key=key) for key in keys)


@pytest.mark.parametrize("starts_first", [False, True])
def test_a_wrong_clock_alone_ends_no_wait(world: World, starts_first: bool) -> None:
    ended = []

    def define(agent: Agent) -> None:
        @agent.task("wait")
        async def wait(ctx: TaskContext, asks: bool) -> None:
            with suppress(TimeoutError):
                await (ctx.ask("well?", timeout=150.0) if asks else ctx.sleep(150.0))
            ended.append(world.now)

    a, b, c = nodes = start(world, 3, define)
    a.skew(DAY)
    for asks in (True, False) * 3:
        submit(world, b, "wait", asks=asks)
    unknown = world.run(b.node.submit("nobody-offers-it", ttl=3600.0))
    world.run_for(5.0)
    if starts_first:
        for node in nodes:
            node.kill()
        a.restart()
        world.run_for(20.0)
        b.restart()
        c.restart()
    else:
        with world.partition([a]):
            world.run_for(60.0)
    world.run_for(170.0 - world.now)
    assert len(ended) == 6 and min(ended) > 150.0
    assert world.run(b.node.task(unknown.id).refresh()).state == "pending"


@pytest.mark.parametrize("data", [{"data": None}, {}], ids=["without a disk", "with an empty disk"])
def test_a_newcomer_does_not_take_a_key_for_new(world: World, data: dict) -> None:
    shop = Shop()
    a, b = start(world, 2, shop)
    task = waiting_order(world, a, key="k")
    a.stop()
    if not data:
        b.stop()
        a.restart()
    (other,) = world.spawn(1, program=lambda name, **options: Node(name, secret=SECRET, **options), **data)
    world.run_for(3.0)
    if data:
        b.stop()
    world.run_for(12.0)
    for call in (other.node.submit("order", {"steps": 1, "asks": True}, key="k"), other.node.task(task.id).refresh()):
        with pytest.raises(KeepersUnreachable):
            world.run(call)
    assert shop.ran == {"step 0": 1}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_many_newcomers_with_records_do_not_take_a_key_for_new(seed: int) -> None:
    """Only one member knows that a record is missing, and by its name it is the last to be asked."""
    shop = Shop()
    with World(seed) as world:
        a, b = start(world, 2, shop)
        waiting_order(world, a)
        a.stop()
        world.run(submit(world, b, key="paid").result())
        b.stop()
        others = world.spawn(40, names=[f"member{number}" for number in range(40)], secret=SECRET)
        world.run_for(3.0)
        a.restart()
        world.run_for(5.0)
        for other in others:
            world.start_in(other, other.node.submit("a task without a worker"))
        world.run_for(5.0)
        repeated = submit(world, others[-1], key="paid")
        world.run_for(10.0)
        assert shop.ran["pay"] == 1
        b.restart()
        assert (world.run(repeated.result(), 30.0), shop.ran["pay"]) == ("pay", 1)


def test_a_node_that_is_alone_knows_the_error_of_its_clock(world: World) -> None:
    def define(agent: Agent) -> None:
        @agent.task("wait")
        async def wait(ctx: TaskContext) -> None:
            await ctx.ask("well?", timeout=3600.0)

    a, b, _ = start(world, 3, define)
    a.skew(-DAY)
    world.run_for(5.0)
    with world.partition([a]):
        world.run_for(8.0)
        task = submit(world, a, "wait")
        world.run_for(2.0)
    world.run_for(10.0)
    a.stop()
    world.run_for(10.0)
    assert world.run(b.node.task(task.id).refresh()).state == "waiting_input"


def test_a_keeper_that_died_with_the_task_is_replaced_before_the_task_runs_again(world: World) -> None:
    shop = Shop()
    nodes = start(world, 3, shop)
    task = submit(world, nodes[0], steps=9)
    (spare,) = world.spawn(1, secret=SECRET)
    world.run_for(2.5)
    owner = owner_of(world, task)
    owner.kill()
    nodes.remove(owner)
    steps = shop.ran.total()
    world.run_until(lambda: shop.ran.total() > steps)
    assert set(keepers_of(world, nodes[0], task)) == {*nodes, spare}
