"""How long until a node that just started is seen by one that runs, with no address given; beside Zenoh's scouting.

Both run in one process, so imports do not count. The time runs from the newcomer's first call to the other's event.
Ours includes mutual authentication and TLS; Zenoh's default has neither.
"""

import asyncio
import statistics
import time
from typing import Any

from bench.nodes import SECRET
from bench.table import Line, show
from gossamer import Node

ROUNDS = 15


async def ours(number: int) -> float:
    """Milliseconds until the running node lists the newcomer as alive."""
    mesh = f"bench-discovery-{number}"
    async with Node("old", mesh=mesh, secret=SECRET) as old:
        began = time.perf_counter()
        async with Node("new", mesh=mesh, secret=SECRET):
            await old.wait_for_members(2, timeout=10)
            return (time.perf_counter() - began) * 1000


async def zenoh_s(number: int) -> float | None:
    """Milliseconds until a Zenoh session sees the newcomer's liveliness token; None where Zenoh is not installed."""
    try:
        import zenoh
    except ImportError:
        return None
    loop = asyncio.get_running_loop()
    seen = asyncio.Event()

    def run() -> tuple[float, object]:
        began = time.perf_counter()
        session = zenoh.open(zenoh.Config())
        session.liveliness().declare_token(f"bench/{number}/new")
        return began, session

    old = await asyncio.to_thread(zenoh.open, zenoh.Config())
    try:
        subscriber: Any = old.liveliness().declare_subscriber(
            f"bench/{number}/**", lambda sample: loop.call_soon_threadsafe(seen.set)
        )
        began, new = await asyncio.to_thread(run)
        await asyncio.wait_for(seen.wait(), 10)
        took = (time.perf_counter() - began) * 1000
        subscriber.undeclare()
        await asyncio.to_thread(new.close)  # type: ignore[attr-defined]
        return took
    finally:
        await asyncio.to_thread(old.close)


async def main() -> None:
    """Measure both sides in turns."""
    mine: list[float] = []
    theirs: list[float] = []
    for number in range(ROUNDS):
        mine.append(await ours(number))
        if (other := await zenoh_s(number)) is not None:
            theirs.append(other)
    lines = [
        Line("a newcomer is seen, p50", mine, "ms", beside={"zenoh": statistics.median(theirs)} if theirs else {}),
        Line("a newcomer is seen, worst", [max(mine)], "ms", beside={"zenoh": max(theirs)} if theirs else {}),
    ]
    show("discovery", lines, [f"{ROUNDS} rounds in turns; only gossamer uses mutual authentication and TLS"])


if __name__ == "__main__":
    asyncio.run(main())
