"""One process of ``bench.many``, with several nodes on one event loop.

The bench calls the coroutines of ``Worker`` by lines of JSON. This file uses only public names, since it also runs with
an earlier release on its path.
"""

import asyncio
import json
import logging
import os
import secrets
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from time import monotonic, process_time
from typing import Any

from gossamer import Node

STALL_TICK_S = 0.25


class Worker:
    """Some of the ``size`` nodes of a mesh. Times are those of ``monotonic``, which all processes share."""

    def __init__(self, folder: str, size: int, discovers: bool, has_disks: bool) -> None:
        self._folder = Path(folder)
        self._size = size
        self._discovers = discovers
        self._has_disks = has_disks
        self._nodes: list[Node] = []
        self._met_at: dict[int, float] = {}  # when each node first had all members alive
        self._arrivals: dict[int, list[float]] = {}  # by the written value
        self._events = Counter[str]()
        self._stall_s = 0.0
        self._progress = asyncio.Event()
        self._tasks = asyncio.TaskGroup()

    async def serve(self) -> None:
        lines = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
        async with self._tasks:
            self._tasks.create_task(self._measure_stalls())
            while line := await lines.readline():
                name, *arguments = json.loads(line)
                print(json.dumps(await getattr(self, name)(*arguments)), flush=True)
            os._exit(0)  # the bench has ended, and an orderly stop is not measured

    async def warm(self) -> None:
        """Load the modules, so that neither their time nor their memory counts for the nodes."""
        async with Node(mesh=secrets.token_hex(4), listen="127.0.0.1:0", discovery=self._discovers) as node:
            await node.space().ready()
        self._stall_s = 0.0

    async def start(self, number: int, address: str | None) -> str:
        """Start one node, and return its address."""
        node = Node(
            f"n{number}",
            secret_file=self._folder / "secret",
            listen="127.0.0.1:0",
            discovery=self._discovers,
            bootstrap=[address] if address else [],
            data=self._folder / str(number) if self._has_disks else None,
            machine=f"m{number}",
        )
        node.observe(self._observer(number))
        await node.start()
        self._nodes.append(node)
        self._tasks.create_task(self._watch(node))
        return node.addresses[0]

    async def join(self, numbers: list[int], address: str | None, deadline: float) -> list[float]:
        """Start nodes one after another. Return when each had met all, for those that did so by the deadline."""
        expected = len(self._nodes) + len(numbers)

        async def start_all() -> None:
            for number in numbers:
                await self.start(number, address)

        self._tasks.create_task(start_all())
        await self._wait(lambda: len(self._met_at) == expected, deadline)
        return [*self._met_at.values()]

    async def write(self, value: int) -> float:
        began = monotonic()
        self._nodes[0].register("probe").set(value)
        return began

    async def arrivals(self, value: int, deadline: float) -> list[float]:
        times = self._arrivals.setdefault(value, [])
        await self._wait(lambda: len(times) == len(self._nodes), deadline)
        return times

    async def sample(self) -> dict[str, float]:
        """Return the totals of this process so far."""
        usage = {"cpu_s": process_time(), "mb": _resident_mb()}
        return {**self._events, **usage}

    async def longest_stall(self) -> float:
        return self._stall_s

    def _observer(self, number: int) -> Callable[[Any], None]:
        alive = set()  # from events, since calls of ``members()`` would cost more than the join

        def on_event(event: Any) -> None:
            self._events[event.name] += 1
            if event.name in ("member.suspect", "member.down"):
                alive.discard(event.member)
            elif event.name == "member.up":
                alive.add(event.member)
                if len(alive) == self._size - 1:
                    self._met_at.setdefault(number, monotonic())
                    self._progress.set()

        return on_event

    async def _watch(self, node: Node) -> None:
        change: Any
        async for change in node.space().watch("probe"):
            self._arrivals.setdefault(change.value, []).append(monotonic())
            self._progress.set()

    async def _wait(self, is_done: Callable[[], bool], deadline: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(deadline - monotonic()):
                while not is_done():
                    self._progress.clear()
                    await self._progress.wait()

    async def _measure_stalls(self) -> None:
        while True:
            due = monotonic() + STALL_TICK_S
            await asyncio.sleep(STALL_TICK_S)
            self._stall_s = max(self._stall_s, monotonic() - due)


def _resident_mb() -> float:
    _size, resident, *_ = Path("/proc/self/statm").read_text(encoding="ascii").split()
    return int(resident) * os.sysconf("SC_PAGE_SIZE") / 1e6


if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR)  # every node would warn of every stall
    asyncio.run(Worker(*json.loads(sys.argv[1])).serve())
