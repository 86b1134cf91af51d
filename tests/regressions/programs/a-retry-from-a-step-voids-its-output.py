"""The output of a completed step is void once a retry goes back to that step."""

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
    world.run(task.retry(from_step="draft"))
    world.run(task.result())
    values = world.run(watch(task))
assert values == ["draft 2"], values
