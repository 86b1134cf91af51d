"""A nightly job over many files. It can be paused, and resumes from its checkpoint on any available machine.

gossamer run examples/nightly.py            on several machines: it still runs once a night
gossamer task submit index '{"count": 500}' runs it now
gossamer task pause ID                      and later: gossamer task resume ID
"""

import asyncio

from gossamer import Agent, TaskContext

agent = Agent("nightly", max_concurrency=1)


async def read(number: int) -> int:
    """Stands in for the work on one file, and returns its word count."""
    await asyncio.sleep(0.05)
    return 100 + number % 7


@agent.task("index", cron="0 2 * * *", stalled=600)
async def index(ctx: TaskContext, count: int = 10_000) -> int:
    """Count the words of all files."""
    at, words = ctx.restored or (0, 0)
    while at < count:
        words += await read(at)
        at += 1
        ctx.progress(at / count, f"file {at} of {count}")
        if at % 20 == 0:  # each checkpoint is on three disks, and a place where the task can be paused
            await ctx.checkpoint([at, words])
    return words
