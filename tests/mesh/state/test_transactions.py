"""A transaction belongs to the task that opened it, whatever other tasks do while it awaits."""

import asyncio
from contextlib import suppress

from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import TransactionSpansAwait
from gossamer.sim import World

# Each works on handles, and on Python's own dict, set and list, which are the oracle.
WRITES = {
    "put": lambda prices, tags, queue, n: prices.update({"tea": n}),
    "pop": lambda prices, tags, queue, n: prices.pop("tea", None),
    "default": lambda prices, tags, queue, n: prices.setdefault("tea", n),
    "clear": lambda prices, tags, queue, n: prices.clear(),
    "add": lambda prices, tags, queue, n: tags.add("new"),
    "discard": lambda prices, tags, queue, n: tags.discard("new"),
    "append": lambda prices, tags, queue, n: queue.append(n),
    "count": lambda prices, tags, queue, n: queue.insert(0, len(queue)),
}
STEP = st.sampled_from([*WRITES, 0, 0, 0.01, 1.0])  # a number is a wait
BLOCK = st.tuples(st.lists(STEP, max_size=4), st.booleans())  # a transaction, and whether it raises at its end


@settings(max_examples=60)
@given(st.lists(st.lists(STEP | BLOCK, min_size=1, max_size=4), min_size=2, max_size=3))
@example([[(["put", 1.0, "append"], False)], ["add"]])
@example([["add", (["discard", 0], True)], ["discard"]])
@example([[(["put", 1.0, "add"], False)], [(["append", 1.0], False)], [(["count"], False)]])
def test_a_space_has_exactly_the_writes_that_succeeded(programs):
    expected = ({}, set(), [])

    def handles(host):
        return host.node.map("prices"), host.node.set("tags"), host.node.list("queue")

    async def run(steps, number):
        for step in steps:
            if isinstance(step, str):
                WRITES[step](*held, number)
            else:
                await asyncio.sleep(step)

    def record(steps, number):
        for step in steps:
            if isinstance(step, str):
                WRITES[step](*expected, number)

    async def task(number, program):
        for part in program:
            if not isinstance(part, tuple):
                await run([part], number)
                record([part], number)
                continue
            steps, raises = part
            may_abort = any(step not in WRITES for step in steps)
            with suppress(ZeroDivisionError, *[TransactionSpansAwait] * may_abort):
                with writer.node.space().transaction():
                    await run(steps, number)
                    if raises:
                        raise ZeroDivisionError
                record(steps, number)

    async def main():
        await asyncio.gather(*(task(number, program) for number, program in enumerate(programs)))
        await writer.node.space().confirm("all")

    with World(seed=1) as world:
        writer, other = world.spawn(2)
        world.run_for(2.0)
        held = handles(writer)
        world.run_in(writer, main(), within=120.0)
        assert handles(writer) == expected
        assert handles(other) == expected
