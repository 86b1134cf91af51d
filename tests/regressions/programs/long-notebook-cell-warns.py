"""A notebook starts its node with `await node.start()`, as the quick start says. A training cell without `await` adds
one result every second, and after 15 s the kernel is killed. This program does what that kernel does.

Right: most results are on disk, or a warning has appeared while the cell ran.
"""

import asyncio
import os
import signal
import subprocess
import sys
import time
from dataclasses import dataclass

from gossamer import Node


@dataclass
class Epoch:
    loss: float


async def kernel():
    node = Node("notebook", data="lab", discovery=False)
    await node.start()
    epochs = node.table("epochs", Epoch)
    print("CELL", file=sys.stderr, flush=True)
    for number in range(15):
        epochs.add(Epoch(1 / (number + 1)))
        time.sleep(1)
    os.kill(os.getpid(), signal.SIGKILL)


if sys.argv[1:]:
    asyncio.run(kernel())
warned = (
    subprocess.run([sys.executable, __file__, "kernel"], capture_output=True, text=True).stderr.split("CELL")[1].strip()
)
with Node("notebook", data="lab", discovery=False) as node:
    kept = len(node.table("epochs", Epoch))
if kept < 8 and not warned:
    sys.exit(f"{kept} of 15 results, written over 15 s, were on disk, and nothing had warned")
