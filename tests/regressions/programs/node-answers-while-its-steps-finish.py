"""A stopping node serves requests and messages during a step, and neither end counts a drop."""

import asyncio

from gossamer import Agent, TaskContext
from gossamer.sim import World

agent = Agent("worker")
events = []


async def render() -> None:
    events.append("step")
    await asyncio.sleep(5)


@agent.task("report")
async def report(ctx: TaskContext) -> None:
    await ctx.step("render", render)


with World(seed=1) as world:
    web, backend = world.spawn(2)
    node = backend.node
    node.add(agent)
    node.on("price")(lambda request: 7)
    node.on_message(lambda message: events.append(message.body))
    world.run_for(3)
    world.run(web.node.submit("report"))
    world.run_until(lambda: events)
    stop = world.start_in(backend, node.stop(grace=20))
    world.run_for(1)
    world.run(web.node.send(backend.name, "message"))
    assert world.run(web.node.request(backend.name, "price")) == 7
    world.run_until(stop.done)
    world.run_for(1)
    assert events == ["step", "message"]
    assert not web.node.dropped
    assert not node.dropped
