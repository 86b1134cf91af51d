"""The reader of a stream kept the text of a failed try, if no other text followed."""

import asyncio

from gossamer import Agent, TaskContext
from gossamer.sim import World

agent = Agent("writer")
drafts = ["Tea was "]


@agent.task("write")
async def write(ctx: TaskContext) -> str:
    async def draft() -> None:
        if drafts:
            ctx.emit(drafts.pop())
            await asyncio.sleep(1)
            raise ConnectionError

    await ctx.step("draft", draft)
    return "no comment"


async def read(node) -> str:
    *parts, _ = [item async for item in node.remote("writer").reply_stream()]
    void = {position for part in parts for position in part.metadata.get("gossamer.voided", ())}
    return "".join(part.text for position, part in enumerate(parts) if position not in void)


with World(seed=1) as world:
    (host,) = world.spawn(1)
    host.node.add(agent)
    text = world.run(read(host.node))
assert "Tea was" not in text, text
