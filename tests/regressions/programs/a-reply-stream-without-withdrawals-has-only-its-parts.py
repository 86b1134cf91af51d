"""If a retried step has emitted nothing, its stream has no empty part and no metadata."""

from gossamer import Agent, Part, TaskContext
from gossamer.sim import World

agent = Agent("writer")
failures = [ConnectionError]


@agent.task("write")
async def write(ctx: TaskContext) -> None:
    async def draft() -> None:
        if failures:
            raise failures.pop()
        ctx.emit("Tea is hot.")

    await ctx.step("draft", draft)


async def read(node) -> list[Part]:
    *parts, _ = [item async for item in node.remote("writer").reply_stream()]
    return parts


with World(seed=1) as world:
    (host,) = world.spawn(1)
    host.node.add(agent)
    parts = world.run(read(host.node))
assert parts == [Part(text="Tea is hot.")], parts
