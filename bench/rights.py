"""What the checks of a mesh by invitation add to CPU time: ``python -m bench.rights [TURNS]``.

Two nodes with a secret and two with invitations take short turns in this process. Each figure is the median of the
ratios of neighbouring turns, and counts the sender and the receiver.
"""

import asyncio
import os
import sys
import time
from functools import partial

from bench.pair import Pair, Work, added, processor_time, running_pair
from bench.table import Line, show
from gossamer.mesh.trust.admin_key import AdminKey

TURNS = 200
COUNT = 20  # operations in a turn, or bursts


def works(pair: Pair) -> dict[str, Work]:
    """Return the operations to measure, by their labels."""
    here = pair.here
    there = pair.there
    changes = aiter(there.space().watch())

    async def write(count: int) -> None:
        for _ in range(count):
            here.counter("n").increment()
        await here.space().flush()
        while there.counter("n").value < here.counter("n").value:
            await anext(changes)

    return {
        "a single write": partial(write, 1),
        "a burst of 50 writes": partial(write, 50),
        "a single message": partial(pair.send, 1),
        "a burst of 50 messages": partial(pair.send, 50),
        "a call": pair.call,
    }


async def compare(what: str, secret: Work, invited: Work, turns: int) -> Line:
    bare = partial(processor_time, secret, COUNT)
    ours = partial(processor_time, invited, COUNT)
    return await added(what, bare, ours, turns, at_most=10, baseline="with a secret")


async def measure(turns: int) -> list[Line]:
    admin, _ = AdminKey.create("default", os.urandom)
    phrase = os.urandom(16).hex()
    now_ms = time.time_ns() // 1_000_000
    async with (
        running_pair(lambda name: {"secret": phrase}) as one,
        running_pair(lambda name: {"invite": admin.invite(name, "writer", now_ms, os.urandom).text}) as other,
    ):
        secret = works(one)
        invited = works(other)
        return [await compare(what, secret[what], invited[what], turns) for what in secret]


if __name__ == "__main__":
    given = [argument for argument in sys.argv[1:] if argument != "--json"]
    show("rights", asyncio.run(measure(int(given[0]) if given else TURNS)))
