"""Each night a new pod fetches the data, and writes the same backup file. The last file of each pod is kept."""

import asyncio
import logging
import os
import sys
from dataclasses import dataclass
from pathlib import Path

from gossamer import Node, verify_backup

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
pods = {verify_backup(Path("volume", name)).members[0].id for name in files}
if len(files) != 3 or len(pods) != 3 or not warned:
    sys.exit(f"the volume has {files}, after {warned} warnings")
