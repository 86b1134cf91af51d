"""A watcher stores events under their numbers, also when a majority replaces some that it has read."""

import asyncio
import sqlite3
from itertools import count

from gossamer import Agent, TaskContext
from gossamer.sim import World

tries = count()
log = sqlite3.connect(":memory:")
log.execute("CREATE TABLE events (seq INTEGER PRIMARY KEY, state TEXT)")


def writer() -> Agent:
    agent = Agent("writer")

    @agent.task("write")
    async def write(ctx: TaskContext) -> None:
        async def draft() -> None:
            number = next(tries)
            for word in range(60):
                ctx.emit([number, word])
                await asyncio.sleep(1)

        await ctx.step("draft", draft)

    return agent


async def watch(task) -> None:
    async for event in task.events():
        log.execute("INSERT INTO events VALUES (?, ?)", (event.seq, event.state))


async def begin(task) -> asyncio.Task:
    return asyncio.create_task(watch(task))


with World(seed=1) as world:
    owner, *others = world.spawn(3)
    owner.node.add(writer())
    world.run_for(5)
    task = world.run(owner.node.submit("write"))
    watching = world.run_in(owner, begin(task))
    world.run_for(2)
    for other in others:
        other.node.add(writer())
    with world.partition([owner], others):
        world.run_for(30)
    world.run_until(watching.done, within=300)
    watching.result()
assert next(tries) > 1, "no other node has taken the task over"
assert log.execute("SELECT state FROM events ORDER BY seq DESC").fetchone() == ("completed",)
