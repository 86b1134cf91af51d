"""``node.call_each``: spreads a list of items over all providers of a capability."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from mesh.base.errors import AnswerLost
from mesh.extensions.agents.caller import Caller, Selector
from mesh.extensions.agents.errors import ProvidersBusy

AT_ONCE = 64  # calls in flight


class ParallelMap:
    """One ``node.call_each``. ``timeout`` limits one call, and how long all providers may refuse without a result."""

    def __init__(
        self,
        caller: Caller,
        selector: Selector,
        items: list[Any],
        *,
        batch: int | None,
        timeout: float | None,
        retries: int,
        progress: Callable[[int, int], object] | None,
        return_exceptions: bool,
    ) -> None:
        self._caller, self._selector, self._items, self._batch = caller, selector, items, batch
        self._timeout, self._retries, self._progress = timeout, retries, progress
        self._returns_errors = return_exceptions
        self._size = 1 if batch is None else batch
        if self._size < 1:
            raise ValueError(f"a batch has at least one item, not {batch!r}")
        self._starts = iter(range(0, len(items), self._size))
        self._results: dict[int, Any] = {}  # by the index of the item
        self._in_flight = 0
        self._ended = asyncio.Event()  # set when a call ends
        self._progress_at = 0.0  # when a provider last answered

    async def run(self) -> list[Any]:
        """Return the results in the order of the items. An error that is not returned ends the run."""
        self._progress_at = asyncio.get_running_loop().time()
        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(min(AT_ONCE, -(-len(self._items) // self._size))):
                    group.create_task(self._work())
        except BaseExceptionGroup as failed:
            error = failed.exceptions[0]
            error.add_note(
                f"This concerns one call of call_each. {len(self._results)} of {len(self._items)} items had completed, "
                "and others may have begun. `results` of this error has their results by index"
            )
            vars(error)["results"] = dict(sorted(self._results.items()))
            raise error from None
        return [self._results[index] for index in range(len(self._items))]

    async def _work(self) -> None:
        for start in self._starts:
            part = self._items[start : start + self._size]
            try:
                results = await self._results_of(part)
            except Exception as error:
                if not self._returns_errors:
                    raise
                results = [error] * len(part)
            self._results.update(enumerate(results, start))
            # Otherwise the remaining items would wait for a whole timeout again, a few at a time.
            if not isinstance(results[0], ProvidersBusy):
                self._progress_at = asyncio.get_running_loop().time()
            if self._progress is not None:
                self._progress(len(self._results), len(self._items))

    async def _results_of(self, part: list[Any]) -> list[Any]:
        """Return one result for each item of a batch."""
        if not self._batch:
            return [await self._one(part[0])]
        found = await self._one(part)
        if not isinstance(found, list) or len(found) != len(part):
            raise ValueError(
                f"{self._selector.capability!r} was given {len(part)} items and has to return a list of as many"
            )
        return found

    async def _one(self, arguments: Any) -> Any:
        """One call, which waits while every provider is full, and is repeated when its answer was lost."""
        failures = 0
        retries = self._retries
        while True:
            while self._in_flight >= self._caller.capacity(self._selector):
                self._ended.clear()
                await self._ended.wait()
            self._in_flight += 1
            try:
                return await self._caller.call(self._selector, arguments, timeout=self._timeout, retries=0)
            except ProvidersBusy:
                stalled_s = asyncio.get_running_loop().time() - self._progress_at
                if self._timeout is not None and stalled_s > self._timeout:
                    raise
            except AnswerLost:
                if (retries := retries - 1) < 0:
                    raise
            finally:
                self._in_flight -= 1
                self._ended.set()
            failures += 1
            await asyncio.sleep(self._caller.pause_after(failures))
