"""A retry keeps the output of the steps that it does not run again."""

from gossamer import Agent, Fatal, TaskContext
from gossamer.sim import World

agent = Agent("writer")


@agent.task("write")
async def write(ctx: TaskContext) -> None:
    async def draft() -> None:
        ctx.emit(f"draft {ctx.attempt}")

    await ctx.step("draft", draft)
    if ctx.attempt == 1:
        raise Fatal("no ink")


async def watch(task):
    kept = []
    async for event in task.events():
        kept = [earlier for earlier in kept if earlier.step_try not in event.voided] + [event]
    return [event.value for event in kept if event.value]


with World(seed=1) as world:
    (host,) = world.spawn(1)
    host.node.add(agent)
    task = world.run(host.node.submit("write"))
    world.run_for(5)
    world.run(task.retry())
    world.run(task.result())
    values = world.run(watch(task))
assert values == ["draft 1"], values
