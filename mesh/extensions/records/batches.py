"""Groups the records that need repair into batches with the same keepers, which ``bulk`` then processes."""

from collections.abc import Awaitable, Callable
from itertools import islice
from typing import NamedTuple

from gossamer.mesh.core.extension import Context

BATCH_MAX = 256  # records; a keeper needs about 10 ms for them
RUNNING_MAX = 6 * BATCH_MAX  # three keepers can be ordered in six ways


class Job(NamedTuple):
    """What the records of a batch have in common."""

    keepers: tuple[bytes, ...]
    compares: bool  # otherwise only their keepers change


class Batches:
    """Calls ``work`` for each batch. A key waits at most once, and is in one running batch at most."""

    def __init__(self, context: Context, work: Callable[[Job, list[str]], Awaitable[None]]) -> None:
        self._context = context
        self._work = work
        self._waiting: dict[Job, dict[str, None]] = {}
        self._keys: set[str] = set()  # those that wait or run
        self._running = 0
        self._is_starting = False

    def __contains__(self, key: str) -> bool:
        return key in self._keys

    def add(self, key: str, job: Job) -> None:
        """Add a key that is not here yet."""
        self._keys.add(key)
        self._waiting.setdefault(job, {})[key] = None
        self._start_soon()

    def _start_soon(self) -> None:
        # The caller may be about to add more.
        if self._waiting and not self._is_starting:
            self._is_starting = True
            self._context.spawn(self._start(), "batches of records")

    async def _start(self) -> None:
        self._is_starting = False
        while self._waiting and self._running < RUNNING_MAX:
            job = next(iter(self._waiting))
            waiting = self._waiting.pop(job)
            keys = list(islice(waiting, BATCH_MAX))
            for key in keys:
                del waiting[key]
            if waiting:
                self._waiting[job] = waiting
            self._running += len(keys)
            self._context.spawn(self._run(job, keys), "repair of records")

    async def _run(self, job: Job, keys: list[str]) -> None:
        try:
            await self._work(job, keys)
        finally:
            self._running -= len(keys)
            self._keys.difference_update(keys)
        self._start_soon()
