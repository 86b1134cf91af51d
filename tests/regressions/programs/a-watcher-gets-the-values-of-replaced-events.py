"""A watcher on the minority side of a partition lost the first values of the try that counts."""

import asyncio
from itertools import count

from gossamer import Agent, TaskContext
from gossamer.sim import World

tries = count()


def writer() -> Agent:
    agent = Agent("writer")

    @agent.task("write")
    async def write(ctx: TaskContext) -> list[list[int]]:
        async def draft() -> list[list[int]]:
            number = next(tries)
            words = [[number, word] for word in range(60)]
            for word in words:
                ctx.emit(word)
                await asyncio.sleep(1)
            return words

        return await ctx.step("draft", draft)

    return agent


async def watch(task) -> list[list[int]]:
    kept = []
    async for event in task.events(repeat_seq=True):
        kept = [earlier for earlier in kept if earlier.step_try not in event.voided]
        if event.step_try is not None:
            kept.append(event)
    return [event.value for event in kept]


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
    assert watching.result() == world.run(task.result())
