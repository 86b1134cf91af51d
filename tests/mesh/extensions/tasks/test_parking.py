"""A task that only waits costs next to nothing when a node restarts, and still continues on time."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from random import Random
from typing import NamedTuple

import pytest

from gossamer import Agent, MeshError, TaskContext, TaskFailed
from gossamer.sim import SimNode, World
from gossamer.sim.convergence import everybody_sees_everybody
from tests.mesh.extensions.tasks.support import keepers_of, owner_of, result_of, start, submit

WAIT_S = 20.0


class Waiter:
    """The task "wait" waits in one of several ways, and then pays. ``calls`` counts its runs and replays."""

    def __init__(self) -> None:
        self.calls = 0
        self.paid = Counter[str]()

    def __call__(self, agent: Agent) -> None:
        async def pay(id: str) -> None:
            self.paid[id] += 1

        @agent.task("nap")
        async def nap(ctx: TaskContext) -> None:
            await ctx.sleep(WAIT_S)

        @agent.task("wait")
        async def wait(ctx: TaskContext, how: str = "answer") -> None:
            self.calls += 1
            with suppress(TimeoutError):
                await WAYS[how](ctx)
            await ctx.once("pay", pay, ctx.id)


async def wait_for_child(ctx: TaskContext) -> None:
    await (await ctx.submit("nap"))


async def ask_within_timeout(ctx: TaskContext) -> None:
    async with asyncio.timeout(WAIT_S):
        await ctx.ask("well?")


async def ask_beside_branch(ctx: TaskContext) -> None:
    branch = asyncio.create_task(asyncio.Event().wait())
    try:
        await ctx.ask("well?", timeout=WAIT_S)
    finally:
        branch.cancel()


PARKED = {
    "answer": lambda ctx: ctx.ask("well?"),
    "signal": lambda ctx: ctx.receive("go"),
    "sleep": lambda ctx: ctx.sleep(WAIT_S),
    "no answer": lambda ctx: ctx.ask("well?", timeout=WAIT_S),
    "no signal": lambda ctx: ctx.receive("go", timeout=WAIT_S),
}
REPLAYED = {"timer": ask_within_timeout, "branch": ask_beside_branch, "child": wait_for_child}
WAYS = PARKED | REPLAYED


@pytest.mark.parametrize(("waited_s", "returns"), [(0.1, False), (2.0, True)])
@pytest.mark.parametrize("how", PARKED)
def test_a_waiting_task_is_not_replayed_until_it_is_woken(
    world: World, how: str, waited_s: float, returns: bool
) -> None:
    nodes = start(world, 3, waiter := Waiter())
    ends = world.now + WAIT_S
    task = submit(world, nodes[0], "wait", how=how)
    world.run_for(waited_s)
    owner = owner_of(world, task)
    state = task.state
    owner.stop()
    if returns:
        owner.restart()
    world.run_for(10.0)
    other = next(node for node in nodes if node is not owner)
    task = other.node.task(task.id)
    world.run(task.refresh())
    assert waiter.calls == 1
    assert task.state == state == world.run(other.node.tasks())[0].state

    if how in ("answer", "signal"):
        ends = world.now
        world.run(task.answer(True) if how == "answer" else task.signal("go", 1))
    result_of(world, other, task)
    assert ends <= world.now < ends + 0.5
    assert waiter.paid == {task.id: 1}


@pytest.mark.parametrize("how", REPLAYED)
def test_a_task_that_something_else_can_wake_moves_at_a_stop(world: World, how: str) -> None:
    nodes = start(world, 3, waiter := Waiter())
    task = submit(world, nodes[0], "wait", how=how)
    world.run_for(2.0)
    owner = owner_of(world, task)
    owner.stop()
    world.run_for(1.0)
    assert waiter.calls == 2
    result_of(world, next(node for node in nodes if node is not owner), task)


def submit_many(world: World, node: SimNode, count: int) -> list:
    async def submit_some(count: int) -> list:
        return await asyncio.gather(*(node.node.submit("wait") for _ in range(count)))

    tasks = []
    while len(tasks) < count:
        tasks += world.run_in(node, submit_some(min(250, count - len(tasks))))
        world.run_for(0.1)
    world.run_for(6.0)
    return tasks


class Cost(NamedTuple):
    stop_s: float
    bytes: int


def cost_of_restart(count: int) -> Cost:
    with World(0) as world:
        nodes = start(world, 3, waiter := Waiter())
        first, _, last = nodes
        tasks = submit_many(world, first, count)
        bytes_before = world.network.frames["bytes"]
        began = world.now
        last.stop()
        stop_s = world.now - began
        world.run_for(5.0)
        assert {len(keepers_of(world, first, task)) for task in tasks[:100]} == {2}
        last.restart()
        world.run_for(15.0)
        assert {len(keepers_of(world, last, task)) for task in tasks[-100:]} == {3}
        assert waiter.calls == count
        return Cost(stop_s, world.network.frames["bytes"] - bytes_before)


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "count", [pytest.param(500, marks=pytest.mark.slow), pytest.param(10_000, marks=pytest.mark.soak)]
)
def test_the_cost_of_a_restart(count: int) -> None:
    few = cost_of_restart(100)
    many = cost_of_restart(count)
    assert many.stop_s <= 3 * few.stop_s
    assert many.bytes - few.bytes < 450 * (count - 100)
    assert many.bytes < 5_000_000


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 60))])
def test_answers_and_faults_amid_changes_in_bulk_pay_once(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = Random(seed)
    monkeypatch.setattr("gossamer.mesh.extensions.records.keeper.BULK_MIN", 1)
    monkeypatch.setattr("gossamer.mesh.extensions.records.departure.AWAITED_MAX", rng.choice([0, 0, 100]))
    with World(seed) as world:
        nodes = start(world, 3, waiter := Waiter())
        ids = [task.id for task in submit_many(world, nodes[0], 16)]

        async def answer(node: SimNode, id: str) -> None:
            with suppress(MeshError):
                await node.node.task(id).answer(True)

        def moment() -> None:
            world.run_for(rng.choice([rng.uniform(0.0, 0.06), rng.uniform(0.0, 3.0)]))

        for _ in range(3):
            leaving, other, third = rng.sample(nodes, 3)
            stops = {leaving: leaving.begin_stop()}
            for id in rng.sample(ids, 3):
                world.run_for(rng.uniform(0.0, 0.02))
                world.start_in(third, answer(third, id))
            match rng.choice(["crash", "stop", "cut", "none"]):
                case "crash":
                    other.crash()
                case "stop":
                    stops[other] = other.begin_stop()
                case "cut":
                    with world.partition([other]):
                        world.run_for(8.0)
            for node, stop in stops.items():
                world.run_until(stop.done, 90)
                node.exit()
            for node in rng.sample(nodes, 3):
                if not node.alive:
                    node.restart()
                moment()
            world.run_until(everybody_sees_everybody, 60)

        world.run_for(10.0)
        for id in ids:
            world.run_in(nodes[0], answer(nodes[0], id))
            try:
                world.run(nodes[0].node.task(id).result(), 60)
            except TaskFailed as failed:
                assert "Uncertain" in failed.error
            else:
                assert id in waiter.paid
        assert set(waiter.paid.values()) == {1}


@pytest.mark.parametrize("gap_s", [0.0, 0.001, 0.03])
def test_two_keepers_with_many_records_do_not_both_leave_early(world: World, monkeypatch, gap_s: float) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.records.keeper.BULK_MIN", 1)
    monkeypatch.setattr("gossamer.mesh.extensions.records.departure.AWAITED_MAX", 0)
    last, *leaving = start(world, 3, Waiter())
    tasks = submit_many(world, last, 10)
    stops = []
    for node in leaving:
        stops.append(node.begin_stop())
        world.run_for(gap_s)
    world.run_until(lambda: all(stop.done() for stop in stops), 5.0)
    assert all(keepers_of(world, last, task) == [last] for task in tasks)
