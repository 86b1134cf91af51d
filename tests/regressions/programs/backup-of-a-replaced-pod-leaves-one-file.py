"""Each night a new pod fetches the data, and writes the same backup file. No other file keeps an erased customer."""

import asyncio
import logging
import os
import sys
from dataclasses import dataclass
from pathlib import Path

from gossamer import Node

warnings = []
handler = logging.Handler(logging.WARNING)
handler.emit = lambda record: warnings.append(record.getMessage())
logging.getLogger("gossamer").addHandler(handler)
OPTIONS = {"secret": "s" * 32, "discovery": False}


@dataclass
class Customer:
    name: str


async def main():
    Path("volume").mkdir()
    async with Node("shop", data="shop", listen="127.0.0.1:18001", **OPTIONS) as shop:
        customers = shop.table("customers", Customer)
        customers.update({str(number): Customer(os.urandom(20).hex()) for number in range(200)})
        for night in range(3):
            async with Node("backup", data=f"pod{night}", keeper=False, bootstrap="127.0.0.1:18001", **OPTIONS) as pod:
                await pod.space().ready()
                await pod.backup("volume/nightly.backup")
            del customers[str(night)]


asyncio.run(main())
files = [path.name for path in Path("volume").iterdir()]
warned = sum("backup" in text for text in warnings)
if files != ["nightly.backup"] or warned:
    sys.exit(f"the volume has {files}, after {warned} warnings")
