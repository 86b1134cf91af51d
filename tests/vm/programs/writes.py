"""writes.py write DATA ROUND prints a line for each write that is on disk, without end.
writes.py read DATA prints the same line for each write that it finds.
"""

import asyncio
import hashlib
import itertools
import os
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from gossamer import Node


@dataclass
class Sale:
    text: str


def report(kind: str, key: str, text: str) -> None:
    print(kind, key, hashlib.sha256(text.encode()).hexdigest(), flush=True)


async def write(node: Node, round_name: str) -> None:
    shop = node.space("shop")
    sales = shop.table("sales", Sale)

    async def record(key: str, text: str) -> None:
        sales[key] = Sale(text)
        await shop.flush()

    async def element(key: str, text: str) -> None:
        node.space("tags").set("tags").add(f"{key} {text}")
        await node.space("tags").flush()

    async def repeat(kind: str, store: Callable[[str, str], Awaitable[object]]) -> None:
        for number in itertools.count():
            key = f"{round_name}-{number}"
            text = os.urandom(1 + number % 400).hex()
            await store(key, text)
            report(kind, key, text)

    await asyncio.gather(repeat("table", record), repeat("set", element), repeat("store", node.store("jobs").put))


async def read(node: Node) -> None:
    for key, sale in node.space("shop").table("sales", Sale).items():
        report("table", key, sale.text)
    for element in node.space("tags").set("tags").value:
        report("set", *element.split())
    async for key, text in node.store("jobs").scan(""):
        report("store", key, text)


async def main(verb: str, data: str, *arguments: str) -> None:
    # In a mesh of its own, no other member can return a lost write.
    async with Node(data, data=data, mesh=data) as node:
        await {"write": write, "read": read}[verb](node, *arguments)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
