"""The time limits of one attempt of a task: in all, and without progress."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from mesh.work.tasks.journal.errors import TookTooLong


class TimeLimits:
    """``timeout`` and ``stalled`` in seconds. Only the time between ``resume`` and ``pause`` counts.
    ``expired`` is None without a limit, which saves a reference cycle."""

    def __init__(
        self, timeout: float | None, stalled: float | None, expired: Callable[[TookTooLong], object] | None
    ) -> None:
        self._timeout, self._stalled, self._expired = timeout, stalled, expired
        self._loop = asyncio.get_running_loop()
        self._used = self._progress_at = 0.0  # in counted time
        self._since: float | None = None  # loop time of the last ``resume``
        self._timer: asyncio.TimerHandle | None = None

    def _now(self) -> float:
        return self._used + (0.0 if self._since is None else self._loop.time() - self._since)

    def resume(self) -> None:
        if self._since is None and (self._timeout or self._stalled):
            self._since = self._loop.time()
            self._check()

    def pause(self) -> None:
        self._used, self._since = self._now(), None
        if self._timer is not None:
            self._timer.cancel()

    def heartbeat(self) -> None:
        """The task has made progress."""
        if self._stalled:
            self._progress_at = self._now()

    def _check(self) -> None:
        ends = [(self._timeout, f"it ran longer than {self._timeout:g} s")] if self._timeout else []
        if self._stalled:
            ends.append((self._progress_at + self._stalled, f"no sign of progress for {self._stalled:g} s"))
        end, reason = min(ends)
        if (left := end - self._now()) > 1e-6:
            self._timer = self._loop.call_later(left, self._check)
        elif self._expired is not None:
            self._timer = self._loop.call_later(0.0, self._expired, TookTooLong(reason))
