"""The repeated runs of live queries leave a slot for `sql`."""

import asyncio
from dataclasses import dataclass

from gossamer import Node, NodeConfig, StateConfig

COUNTING = """
    WITH RECURSIVE n(i) AS (SELECT ? UNION ALL SELECT i + 1 FROM n WHERE i < (SELECT max(size) FROM jobs))
    SELECT max(i) FROM n
"""


@dataclass
class Job:
    size: int


async def main():
    config = NodeConfig(state=StateConfig(sql_timeout_s=600))
    async with Node("a", listen="127.0.0.1:0", discovery=False, config=config) as node:
        jobs = node.table("jobs", Job)
        jobs.add(Job(1))
        queries = [node.live(COUNTING, start) for start in range(6)]
        await asyncio.gather(*map(anext, queries))
        await asyncio.sleep(1.1)  # the longest pause
        jobs.add(Job(10**15))
        runs = asyncio.gather(*map(anext, queries), return_exceptions=True)
        await asyncio.sleep(0.1)
        assert await asyncio.wait_for(node.sql("SELECT count(*) AS n FROM jobs"), 10) == [{"n": 2}]
    await runs


asyncio.run(main())
