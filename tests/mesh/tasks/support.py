"""What the tests of tasks share: agents on the nodes of a world, and which node runs or keeps a task."""

from __future__ import annotations

import asyncio
from collections import Counter

from mesh import Agent, TaskContext
from sim import World


class Press:
    """The agent of the example, and how often each of its functions ran."""

    def __init__(self) -> None:
        self.ran: Counter[str] = Counter()

    def agent(self) -> Agent:
        agent = Agent("press")

        async def search(topic: str) -> list[str]:
            self.ran["search"] += 1
            await asyncio.sleep(0.5)
            return [f"{topic} 1", f"{topic} 2"]

        async def write(topic: str, sources: list[str]) -> str:
            self.ran["write"] += 1
            await asyncio.sleep(2.0)
            return f"{topic}: {len(sources)} sources"

        async def publish(draft: str) -> str:
            self.ran["publish"] += 1
            return f"published {draft}"

        @agent.task("report")
        async def report(ctx: TaskContext, topic: str) -> str | None:
            sources = await ctx.step("search", search, topic)
            draft = await ctx.step("write", write, topic, sources)
            if await ctx.ask("Publish this?", draft, returns=bool):
                return await ctx.once("publish", publish, draft)
            return None

        return agent


def owner_of(world: World, task):
    """The node that runs it now."""
    id = world.run(task.refresh()).epoch[1]
    return next(each for each in world.nodes if each.alive and str(each.node.id) == id)


def add(nodes, make) -> None:
    """Each node gets an agent with the task that ``make`` defines."""
    for each in nodes:
        agent = Agent("worker", max_concurrency=2)
        make(agent)
        each.node.add(agent)


async def events_of(task, after: int = 0) -> list:
    return [event async for event in task.events(after)]
