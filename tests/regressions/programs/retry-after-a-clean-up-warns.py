"""A step has undone the booking, so a retry pays for nothing. The caller of `retry` is warned, on its own node."""

import logging

from gossamer import Agent, TaskContext
from gossamer.sim import World

agent = Agent("trips")
ledger = []
warnings = []


class Collector(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        warnings.append(record.getMessage())


@agent.task("trip", retries=0)
async def trip(ctx: TaskContext) -> None:
    try:
        await ctx.step("book", ledger.append, "book")
        await ctx.step("pay", ledger.remove, "money")
    except ValueError:
        await ctx.step("unbook", ledger.append, "unbook")
        raise


logging.getLogger().addHandler(Collector(logging.WARNING))
with World(seed=1) as world:
    worker, desk, _ = world.spawn(3)
    worker.node.add(agent)
    task = world.run(desk.node.submit("trip"))
    world.run_for(5)
    worker.stop()
    warnings.clear()
    world.run(task.retry())
    assert any("'unbook'" in text and "ctx.undo" in text for text in warnings), warnings
