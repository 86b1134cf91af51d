"""Runs the transfers of a folder push or pull concurrently, so that the round trips of small files overlap."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Sequence
from typing import Any, NamedTuple

from mesh.transport.tasks import start_later

TRANSFERS_MAX = 32
RUNNING_BYTES_MAX = 12 << 20  # their data is in memory


class Transfer(NamedTuple):
    size: int
    run: Callable[[], Coroutine[Any, Any, None]]


async def run_all(stage: str, transfers: Sequence[Transfer]) -> AsyncGenerator[dict[str, Any], None]:
    """Yield the progress in bytes. The first error cancels the other transfers, and is raised."""
    waiting = [*reversed(transfers)]
    running: dict[asyncio.Task[None], int] = {}
    total = sum(transfer.size for transfer in transfers)
    done = 0
    try:
        while waiting or running:
            while waiting and len(running) < TRANSFERS_MAX and sum(running.values()) < RUNNING_BYTES_MAX:
                transfer = waiting.pop()
                running[start_later(transfer.run(), "transfer of a folder")] = transfer.size
            await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
            for task in [task for task in running if task.done()]:
                done += running.pop(task)
                task.result()
            yield {"event": "progress", "stage": stage, "done": done, "total": total}
    finally:
        for task in running:
            if not task.cancel() and not task.cancelled():
                task.exception()  # so that asyncio does not log it as never retrieved
