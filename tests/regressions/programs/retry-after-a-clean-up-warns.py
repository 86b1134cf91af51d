"""A step has undone the booking, so a retry would pay for nothing. The error warns of that, and advises no retry."""

from gossamer import Agent, TaskContext, TaskFailed
from gossamer.sim import World

agent = Agent("trips")
ledger = []


@agent.task("trip", retries=0)
async def trip(ctx: TaskContext) -> None:
    try:
        await ctx.step("book", ledger.append, "book")
        await ctx.step("pay", ledger.remove, "money")
    except ValueError:
        await ctx.step("unbook", ledger.append, "unbook")
        raise


with World(seed=1) as world:
    worker, desk, _ = world.spawn(3)
    worker.node.add(agent)
    task = world.run(desk.node.submit("trip"))
    world.run_for(5)
    try:
        world.run(task.result())
    except TaskFailed as failed:
        assert "cleaned up in 'unbook'" in str(failed) and "retry" not in str(failed), failed
    else:
        raise AssertionError("the task has completed")
