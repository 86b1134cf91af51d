"""A forked worker reads a large table after its parent has replaced the records. 0.5 told it to restore a backup.

It must get the records, or an error that names the fork.
"""

import asyncio
import logging
import multiprocessing
import os
import sys
from dataclasses import dataclass

from gossamer import Node, StorageFault

logging.disable(logging.WARNING)
COUNT = 1100


@dataclass
class Sale:
    receipt: bytes


def report():
    try:
        return len([sales[str(number)] for number in range(COUNT)])
    except StorageFault as error:
        return str(error)


async def write(node):
    node.table("sales", Sale).update({str(number): Sale(os.urandom(5000)) for number in range(COUNT)})
    await node.space().flush()


async def main():
    global sales
    async with Node("shop", data="shop", listen="127.0.0.1:0", discovery=False) as node:
        await write(node)
    async with Node("shop", data="shop", listen="127.0.0.1:0", discovery=False) as node:
        sales = node.table("sales", Sale)
        pool = multiprocessing.get_context("fork").Pool(1)
        await write(node)
        await write(node)
    with pool:
        return pool.apply(report)


if hasattr(os, "fork"):
    result = asyncio.run(main())
    if result != COUNT and "fork" not in result:
        sys.exit(f"the worker got: {result}")
