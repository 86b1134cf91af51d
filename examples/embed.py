"""A node inside your program, in ten lines. Run it in two terminals: both processes share one counter."""

import asyncio

from gossamer import Node


async def main() -> None:
    async with Node(mesh="visits") as node:
        changes = node.space("main").watch("visits")
        node.counter("visits").increment()
        async for change in changes:
            print(f"{change.value} visits, {len(node.members())} members", flush=True)


asyncio.run(main())
