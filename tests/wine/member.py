"""A node for any system: `member.py NAME DATA [ADDRESS…]`. It prints the value of each line of its input."""

import json
import os
import random
import sys
import threading

from gossamer import Agent, Node, TaskContext

name, data, *addresses = sys.argv[1:]
agent = Agent(name)
has_begun = threading.Event()


@agent.capability(f"system-of-{name}")
def system() -> str:
    return sys.platform


@agent.task(f"work-of-{name}")
async def work(ctx: TaskContext) -> list[str]:
    began_on = await ctx.once("begin", system)
    has_begun.set()
    await ctx.receive("continue")
    return [began_on, await ctx.step("end", system)]


def content(seed):
    """With every byte that a file in text mode would change."""
    return b"\r\n\n\x1a" + random.Random(seed).randbytes(2_000_000)


def write_until_killed(count):
    """Print the number of each flushed write. Another thread kills the process after `count` of them."""
    for number in range(sys.maxsize):
        node.map("flushed")[str(number)] = number
        node.space().flush()
        print(number, flush=True)
        if number == count:
            threading.Thread(target=os.kill, args=(os.getpid(), 9)).start()  # TerminateProcess on Windows


options = {"secret": "of this test only", "discovery": False, "listen": "127.0.0.1:0"}
with Node(name, data=data, bootstrap=addresses, **options) as node:
    node.add(agent)
    for line in sys.stdin:
        print(json.dumps(eval(line), default=str), flush=True)
