"""Four statements run at once, of any kind. Each `sql` of a client has its own run."""

import asyncio
from dataclasses import dataclass

from gossamer import Client, ControlSocket, Node, NodeConfig, StateConfig

COUNTING = """
    WITH RECURSIVE n(i) AS (SELECT ? UNION ALL SELECT i + 1 FROM n WHERE i < (SELECT max(size) FROM jobs))
    SELECT max(i) FROM n
"""


@dataclass
class Job:
    size: int


async def main():
    config = NodeConfig(state=StateConfig(sql_timeout_s=600))
    async with (
        Node("a", data="a", listen="127.0.0.1:0", discovery=False, extensions=[ControlSocket], config=config) as node,
        Client(data="a") as client,
    ):
        jobs = node.table("jobs", Job)
        jobs.add(Job(1))
        draws = await asyncio.gather(*(client.sql("SELECT random() AS n FROM jobs") for _ in range(10)))
        assert len({row["n"] for (row,) in draws}) == 10, "calls of sql have shared a run"

        *endless, counts = queries = [
            *(node.live(COUNTING, n) for n in range(3)),
            node.live("SELECT count(*) AS n FROM jobs"),
        ]
        await asyncio.gather(*map(anext, queries))
        await asyncio.sleep(1.1)
        jobs.add(Job(10**15))
        runs = asyncio.gather(*map(anext, endless), return_exceptions=True)
        await asyncio.sleep(0.3)
        async with asyncio.timeout(20):
            assert await anext(counts) == [{"n": 2}]
            assert await client.sql("SELECT count(*) AS n FROM jobs") == [{"n": 2}]
    await runs


asyncio.run(main())
