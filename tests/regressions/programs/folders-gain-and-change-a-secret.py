"""Two folders begin without a secret, get one, and change it. A report reads one without any.

Right: the two find each other at each stage, also after the report, and the report sees the data.
"""

import asyncio
import sys

from gossamer import Node


async def meet(secret, merge=False):
    options = {"secret": secret, "merge": merge} if secret else {"mesh": "default"}
    async with Node("a", data="a", **options) as a, Node("b", data="b", **options) as b:
        a.counter("meetings").increment()
        for _ in range(80):
            if b.counter("meetings").value == a.counter("meetings").value:
                break
            await asyncio.sleep(0.1)
        return b.counter("meetings").value


async def report():
    async with Node(data="a") as node:
        return node.counter("meetings").value


first, second = "correct horse battery staple", "another rather long passphrase"
seen = [asyncio.run(step) for step in (meet(None), meet(None), meet(first), meet(second, True), report(), meet(second))]
print(seen)
sys.exit(seen != [1, 2, 3, 4, 4, 5])
