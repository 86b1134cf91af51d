"""A step in `finally` closes a session. A retry must continue the failed task, and no canceled one."""

import logging

from gossamer import Agent, TaskContext, TaskOver
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("meters")
readings = []


@agent.task("read", retries=0)
async def read(ctx: TaskContext) -> int:
    try:
        await ctx.sleep(2)
        return await ctx.step("read", readings.pop)
    finally:
        await ctx.step("close", print, "closed")


with World(seed=1) as world:
    node = world.spawn(1)[0].node
    node.add(agent)
    failed, canceled = (world.run(node.submit("read")) for _ in range(2))
    world.run_for(1)
    world.run(canceled.cancel("ann"))
    world.run_for(5)
    assert world.run(failed.refresh()).error == "IndexError: pop from empty list"
    assert world.run(canceled.refresh()).error == "canceled by ann"
    readings.append(7)
    world.run(failed.retry())
    assert world.run(failed.result()) == 7
    try:
        world.run(canceled.retry())
    except TaskOver:
        pass
    else:
        raise AssertionError("a canceled task was retried")
