"""Measures event loop stalls and flush latency."""

import asyncio
import statistics
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from gossamer import Space

LOOK_S = 0.001
PAUSE_S = 0.01  # between two small writes


class Steps:
    """Measures the longest step of the event loop while the block runs, in milliseconds."""

    def __init__(self) -> None:
        self.whole = 0.0  # wall time
        self.longest = 0.0  # the part of it in which any thread of this process computed
        self.own = 0.0  # CPU time of the loop's thread

    async def __aenter__(self) -> Steps:
        self._watch = asyncio.create_task(self._run())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._watch.cancel()

    async def _run(self) -> None:
        while True:  # read no file here: that releases the GIL, and another thread may keep it for 5 ms
            began = time.perf_counter()
            busy = time.process_time()
            own = time.thread_time()
            await asyncio.sleep(LOOK_S)
            took = time.perf_counter() - began - LOOK_S
            busy = time.process_time() - busy
            self.whole = max(self.whole, 1e3 * took)
            self.longest = max(self.longest, 1e3 * min(took, busy))
            self.own = max(self.own, 1e3 * (time.thread_time() - own))


class Flushes:
    """Small writes to ``space`` while the block runs. Then ``p99`` is that of their flushes, in ms."""

    def __init__(self, space: Space) -> None:
        self._space = space
        self._took: list[float] = []  # milliseconds of each flush
        self._is_over = False

    async def __aenter__(self) -> Flushes:
        self._writing = asyncio.create_task(self._run())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._is_over = True
        await self._writing
        self.p99 = statistics.quantiles(self._took, n=100, method="inclusive")[98]

    async def _run(self) -> None:
        while not self._is_over:
            self._space.counter("small").increment()
            began = time.perf_counter()
            await self._space.flush()
            self._took.append(1e3 * (time.perf_counter() - began))
            await asyncio.sleep(PAUSE_S)


@asynccontextmanager
async def watched(space: Space) -> AsyncIterator[None]:
    """All events of ``space`` are read while the block runs."""
    watch = space.watch()

    async def read() -> None:
        async for _ in watch:
            pass

    reading = asyncio.create_task(read())
    try:
        yield
    finally:
        await watch.aclose()
        await reading
