"""What the tests of tasks share: agents on the nodes of a world, and which node runs or keeps a task."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Collection
from typing import Any

from gossamer import Agent, Node, TaskContext
from gossamer.sim import SimNode, World
from gossamer.sim.convergence import everybody_sees_everybody
from tests import inside

SECRET = "the secret of a world"
WITHIN_S = 120.0  # a task that takes longer after the last fault hangs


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


class Shop:
    """The task "order": ``steps`` steps of a second each, perhaps a question, then a ``once`` of ``pay_s`` seconds.

    ``options`` are those of ``Agent.task``. ``ran`` counts the steps that have begun, by name; the ``once`` is "pay".
    """

    def __init__(self, **options: Any) -> None:
        self.options = options
        self.ran: Counter[str] = Counter()

    def __call__(self, agent: Agent) -> None:
        async def work(name: str, seconds: float) -> str:
            self.ran[name] += 1
            await asyncio.sleep(seconds)
            return name

        @agent.task("order", **self.options)
        async def order(ctx: TaskContext, steps: int = 0, asks: bool = False, pay_s: float = 0.0) -> str:
            for number in range(steps):
                await ctx.step(f"step {number}", work, f"step {number}", 1.0)
            if asks:
                await ctx.ask("pay?")
            return await ctx.once("pay", work, "pay", pay_s)


def start(
    world: World, count: int, define: Callable[[Agent], object], workers: Collection[str] | None = None
) -> list[SimNode]:
    """Connected nodes. At each start they get an agent with the tasks of ``define``; only ``workers``, if given."""

    def program(name: str, **options: Any) -> Node:
        node = Node(name, secret=SECRET, **options)
        if workers is None or name in workers:
            define(node.add(Agent("worker")))
        return node

    nodes = world.spawn(count, program=program)
    world.run_until(everybody_sees_everybody)
    world.run_for(0.5)
    return nodes


def step_until(world: World, holds: Callable[[], object]) -> None:
    """As ``run_until``, for a state that lasts only a millisecond."""
    for _ in range(30_000):
        if holds():
            return
        world.run_for(0.0005)
    raise AssertionError("it did not happen within 15 s")


def submit(world: World, node: SimNode, name: str = "order", key: str | None = None, **arguments: Any):
    return world.run_in(node, node.node.submit(name, arguments, key=key))


def waiting_order(world: World, node: SimNode, key: str | None = None):
    """An order that has done one step, and waits for its answer."""
    task = submit(world, node, key=key, steps=1, asks=True)
    world.run_until(lambda: task.question)
    world.run_for(0.5)
    return task


def result_of(world: World, node: SimNode, task) -> Any:
    """As a new handle on that node gets it."""
    return world.run(node.node.task(task.id).result(), WITHIN_S)


def keepers_of(world: World, node: SimNode, task) -> list[SimNode]:
    """The keepers that the copy on ``node`` names, the coordinator first."""
    (header,) = inside.open_copies(node.node, task.id)
    by_id = {bytes(each.node.id): each for each in world.nodes}
    return [by_id[each] for each in header.config.members]


def holders_of(world: World, task) -> list[SimNode]:
    """The running nodes with an open copy of its record."""
    return [each for each in world.nodes if each.answers and inside.open_copies(each.node, task.id)]


def events_named(nodes, name: str) -> list:
    """A list that gets the events of that name on these nodes, from now on."""
    found = []
    for each in nodes:
        each.node.observe(lambda event: found.append(event) if event.name == name else None)
    return found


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
