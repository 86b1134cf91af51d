"""One long task, and a kill of its node again and again."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from gossamer import Agent, TaskContext
from gossamer.sim import World

KILLS = 12  # a hundred take minutes


@pytest.mark.slow
def test_it_goes_on_within_two_seconds_of_each_kill(world: World, kills: int = KILLS) -> None:
    nodes, ran = world.spawn(4), Counter[int]()

    async def work(at: int) -> int:
        ran[at] += 1
        await asyncio.sleep(0.3)
        return at

    def start(node) -> None:
        agent = Agent("worker")

        @agent.task("sum")
        async def total(ctx: TaskContext, to: int) -> int:
            return sum([await ctx.step(f"{at}", work, at) for at in range(to)])

        node.node.add(agent)

    asker, *workers = nodes
    for each in workers:
        start(each)
    world.run_for(1.0)
    rng, steps = world.seed.stream("kills"), 5 * kills
    task = world.run(asker.node.submit("sum", steps))
    events: list = []

    async def watch() -> None:
        async for event in task.events():
            events.append((world.now, event))

    watching = world.start(watch())
    waits: list[float] = []
    for _ in range(kills):
        world.run_for(0.6 + rng.random() * 0.8)
        epoch = events[-1][1].epoch
        owner = next(each for each in workers if str(each.node.id) == events[-1][1].node)
        killed_at = world.now
        owner.kill()
        world.run_until(lambda epoch=epoch: events[-1][1].epoch > epoch, within=2.0)  # type: ignore[misc]
        waits.append(world.now - killed_at)
        owner.restart()
        start(owner)
    world.run_until(watching.done, within=60.0 + steps)
    assert world.run(task.result()) == sum(range(steps))
    assert [each.seq for _, each in events] == list(range(1, len(events) + 1))
    assert sum(ran.values()) - steps <= kills and max(ran.values()) <= 3, "only what was under way ran again"
    print(f"{kills} kills: {sum(waits) / kills:.2f} s on average until it went on, {max(waits):.2f} s at most")
