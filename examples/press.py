"""A durable task that writes a report, and completes even if its node crashes.

gossamer run examples/press.py one          in two terminals, or on two machines: the second one is `two`
gossamer task submit report '{"topic": "tea"}' --data one
gossamer task answer ID true --data one     once it asks; if you kill a node first, the other one continues
"""

import asyncio

from gossamer import Agent, TaskContext

agent = Agent("press")


async def search(topic: str) -> list[str]:
    """Stands in for a slow search."""
    print(f"searching for {topic}", flush=True)
    await asyncio.sleep(1)
    return [f"{topic}, a history", f"{topic} at home"]


async def write(topic: str, sources: list[str]) -> str:
    """Stands in for a model that costs money."""
    print(f"writing about {topic}", flush=True)
    await asyncio.sleep(3)
    return f"All about {topic}, from {len(sources)} sources"


async def publish(draft: str) -> str:
    """Must not happen twice."""
    print(f"publishing: {draft}", flush=True)
    return f"published: {draft}"


@agent.task("report")
async def report(ctx: TaskContext, topic: str) -> str | None:
    """Search, write, ask a person, publish."""
    sources = await ctx.step("search", search, topic)
    draft = await ctx.step("write", write, topic, sources)  # a finished draft is never paid for twice
    if await ctx.ask("Publish this?", draft, returns=bool):  # may take days, survives restarts
        return await ctx.once("publish", publish, draft)  # runs at most once
    return None
