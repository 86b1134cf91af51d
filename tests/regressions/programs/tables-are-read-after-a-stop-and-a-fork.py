"""A program keeps the tables of a stopped node. The next node replaces their records, and the directory is removed.

A worker that was forked before reads the small table, which 0.5 had in memory.
"""

import asyncio
import logging
import multiprocessing
import os
import shutil
import sys
from dataclasses import dataclass

from gossamer import Node

logging.disable(logging.WARNING)
COUNTS = {"sales": 1100, "refunds": 50}


@dataclass
class Sale:
    day: int
    receipt: bytes


def days_in(table):
    return [sale.day for sale in table.values()]


def report():
    return days_in(refunds)


async def write(node, day):
    for name, count in COUNTS.items():
        node.table(name, Sale).update({str(number): Sale(day, os.urandom(5000)) for number in range(count)})
    await node.space().flush()


async def main():
    global refunds
    async with Node("shop", data="shop", listen="127.0.0.1:0", discovery=False) as node:
        await write(node, day=1)
        stopped = {name: node.table(name, Sale) for name in COUNTS}
    async with Node("shop", data="shop", listen="127.0.0.1:0", discovery=False) as node:
        refunds = node.table("refunds", Sale)
        pool = multiprocessing.get_context("fork").Pool(1) if hasattr(os, "fork") else None
        await write(node, day=2)
    shutil.rmtree("shop")
    if pool is not None:
        with pool:
            if pool.apply(report) != [1] * COUNTS["refunds"]:
                sys.exit("the worker has not read the refunds as they were at the fork")
    for name, table in stopped.items():
        if days_in(table) != [1] * COUNTS[name]:
            sys.exit(f"the {name} of the stopped node have changed")


asyncio.run(main())
