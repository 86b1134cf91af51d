"""A name has 40,000 combining marks. A search by name must not freeze the node for a second of CPU time."""

import asyncio
import sys
import time
from dataclasses import dataclass

from gossamer import InvalidValue, Node, NodeConfig, StateConfig


@dataclass
class Customer:
    name: str


async def main():
    config = NodeConfig(state=StateConfig(sql_timeout_s=1))
    async with Node("shop", data="shop", discovery=False, config=config) as node:
        customers = node.table("customers", Customer)
        customers["1"] = Customer("Zoë")
        customers["2"] = Customer("a" + "\u0301" * 20_000 + "\u0316" * 20_000)
        search = "SELECT _id FROM customers WHERE unaccent(casefold(name)) LIKE unaccent(casefold(?))"
        query = asyncio.ensure_future(node.sql(search, "zoe"))
        longest = 0.0
        while not query.done():
            before = time.process_time()
            await asyncio.sleep(0.01)
            longest = max(longest, time.process_time() - before)
        try:
            await query
        except InvalidValue:
            pass
        return longest


if (longest := asyncio.run(main())) > 1:
    sys.exit(f"one name of 80 KB froze the whole node for {longest:.1f} s of CPU time, with sql_timeout_s=1")
