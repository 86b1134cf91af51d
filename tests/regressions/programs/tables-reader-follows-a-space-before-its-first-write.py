"""A read-only display starts before the day's first sale has created the space. Its statements use its own model."""

import asyncio
import subprocess
import sys
from dataclasses import dataclass

from gossamer import Client, Node

TOTAL = "SELECT total(cents + fee) AS n FROM sales"


def gossamer(words):
    return subprocess.check_output(
        [sys.executable, "-m", "gossamer", *words.split(), "--key", "admin.key"], text=True, stderr=subprocess.DEVNULL
    ).strip()


@dataclass
class Sale:
    cents: int


@dataclass
class ShownSale:
    cents: int
    fee: int = 5


async def main():
    async with (
        Node(invite=SHOP, data="shop", listen="127.0.0.1:0", discovery=False) as shop,
        Client(join=shop.addresses, invite=DISPLAY) as display,
        asyncio.timeout(40),
    ):
        display.table("sales", ShownSale, space="today")
        assert await display.sql(TOTAL, space="today") == [{"n": 0}]
        totals = display.live(TOTAL, space="today")
        assert await anext(totals) == [{"n": 0}]
        following = asyncio.ensure_future(anext(totals))
        await asyncio.sleep(0.3)
        shop.space("today").table("sales", Sale).add(Sale(100))
        assert await following == [{"n": 105}]


gossamer("admin create")
SHOP, DISPLAY = gossamer("invite shop --role admin"), gossamer("invite display --role reader")
asyncio.run(main())
