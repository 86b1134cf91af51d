"""A node with default settings inside a program: how long it blocks the event loop with a space of 300,000 keys.

    python -m bench.embedded [KIND …]

Each case is a new process. Small writes continue, and all keys are watched. A loop iteration is measured by the
CPU time of all threads, since a thread that holds the GIL blocks the loop too.
"""

import asyncio
import sys
import tempfile
from collections.abc import Callable

from bench.large import Phase, catch_up, in_new_process, node, replica_of
from bench.nodes import peer
from bench.table import Line, show
from gossamer import Space

KEYS = 300_000
TOGETHER = 500  # writes in one transaction
TARGET_MS = 150

KINDS: dict[str, Callable[[Space, int], object]] = {
    "registers": lambda space, at: space.register(f"key-{at}").set(at),
    "map": lambda space, at: space.map("all").update({f"key-{at}": at}),
    "counters": lambda space, at: space.counter(f"key-{at}").increment(),
}


async def fill(data: str, kind: str) -> dict[str, int]:
    """Write all keys, and wait until no compaction is under way. Returns the clock."""
    async with node("first", data) as first:
        space = first.space("main")
        for begin in range(0, KEYS, TOGETHER):
            with space.transaction():
                for number in range(begin, begin + TOGETHER):
                    KINDS[kind](space, number)
            await space.flush()
        await asyncio.sleep(3.0)
        while not replica_of(first).state.may_replace_base:  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(0.1)
        return dict(space.clock)


async def measure(kind: str) -> dict[str, Phase]:
    """A new member joins, and restarts."""
    with tempfile.TemporaryDirectory() as here:
        clock = await in_new_process(fill, f"{here}/first", kind)
        async with peer(f"{here}/first") as other:
            address = await other.ask(do="address")
            return {
                what: await in_new_process(catch_up, f"{here}/second", address, clock) for what in ("join", "restart")
            }


async def main(kinds: list[str]) -> None:
    for kind in kinds:
        lines = []
        for what, life in (await measure(kind)).items():
            note = f"{life.own_ms:.0f} ms on the loop's own thread; {life.waiting_ms:.0f} ms of wall time"
            lines.append(Line(f"{kind}: longest step, {what}", [life.step_ms], "ms", at_most=TARGET_MS, note=note))
        show("embedded", lines)


if __name__ == "__main__":
    asked = [kind for kind in sys.argv[1:] if kind != "--json"]
    if unknown := [kind for kind in asked if kind not in KINDS]:
        sys.exit(f"unknown kind {', '.join(unknown)}; choose from {', '.join(KINDS)}")
    asyncio.run(main(asked or list(KINDS)))
