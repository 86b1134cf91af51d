"""How many requests a task takes on three nodes, and that the short way to create one gives one task for a key."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from gossamer import Agent, TaskContext
from gossamer.mesh.core.extension import Context
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import SECRET, Shop, result_of, start, submit

TASKS = 30


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """How often nodes have called "request", and "send" for a message without a reply."""
    counts = Counter[str]()

    def counting(method):
        def call(context: Context, to, *arguments, **options):
            counts[method.__name__] += to != context.id
            return method(context, to, *arguments, **options)

        return call

    monkeypatch.setattr(Context, "request", counting(Context.request))
    monkeypatch.setattr(Context, "send", counting(Context.send))
    return counts


def define(agent: Agent) -> None:
    async def nothing() -> None:
        pass

    @agent.task("work")
    async def work(ctx: TaskContext, steps: int = 0, children: int = 0) -> None:
        for number in range(steps):
            await ctx.step(f"step {number}", nothing)
        for number in range(children):
            await (await ctx.submit("work", name=f"child {number}"))


@pytest.mark.parametrize(("has_key", "steps", "limit"), [(False, 0, 6), (True, 0, 6), (False, 3, 9)])
def test_requests_of_a_task(world: World, sent: Counter[str], has_key: bool, steps: int, limit: int) -> None:
    nodes = start(world, 3, define)
    for number in range(-6, TASKS):
        if number == 0:
            sent.clear()
        task = submit(world, nodes[number % 3], "work", key=str(number) if has_key else None, steps=steps)
        world.run(task.result())
        world.run_for(0.1)
    assert 2 * TASKS < sent["request"] <= limit * TASKS
    assert sent["send"] <= 2 * TASKS


def test_requests_of_a_child(world: World, sent: Counter[str]) -> None:
    nodes = start(world, 3, define)
    for children in (6, TASKS):
        sent.clear()
        world.run(submit(world, nodes[0], "work", children=children).result())
    assert 2 * TASKS < sent["request"] <= 10 * TASKS
    assert sent["send"] <= 2 * (TASKS + 1)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 30))])
def test_submitters_that_race_for_a_key_get_one_task(seed: int) -> None:
    rng = Random(seed)
    with World(seed) as world:
        nodes = start(world, 3, shop := Shop())
        submits = []
        for key in range(TASKS):
            for node in rng.choices(nodes, k=4):
                submits.append(world.start_in(node, node.node.submit("order", {"steps": 1}, key=str(key))))
                world.run_for(rng.choice([0.0, 0.0005, 0.003]))
        world.run_until(lambda: all(submission.done() for submission in submits), 1.0)
        world.run_for(2.0)
        assert shop.ran == {"step 0": TASKS, "pay": TASKS}
        assert {world.run(submission.result().result(), 10.0) for submission in submits} == {"pay"}
        world.run_for(10.0)
        assert shop.ran == {"step 0": TASKS, "pay": TASKS}


def test_a_key_that_only_one_of_the_keepers_knows_runs_nothing_again(world: World, monkeypatch) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.records.sealed.CHECK_EVERY_S", 1000.0)
    (first,) = start(world, 1, shop := Shop())
    keys = "abcdefghijkl"
    for key in keys:
        result_of(world, first, submit(world, first, key=key, steps=1))
    newcomer, _ = world.spawn(2, secret=SECRET)
    world.run_for(2.0)
    assert {world.run(submit(world, newcomer, key=key, steps=1).result()) for key in keys} == {"pay"}
    world.run_for(10.0)
    assert shop.ran == {"step 0": len(keys), "pay": len(keys)}
