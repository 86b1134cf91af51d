"""What ``add_reader`` and ``add_writer`` register."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from sim.base.occurrence import OWNER
from sim.machine.machine import Process


class Watcher:
    """Calls ``callback`` on ``loop`` again and again while ``is_ready()``, as a level-triggered selector does."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        kernel: Process,
        is_ready: Callable[[], bool],
        callback: Callable[[], object],
    ) -> None:
        self._owner = OWNER.get()
        self._kernel = kernel
        self._is_ready = is_ready
        self._handle = asyncio.Handle(callback, (), loop)
        self._is_scheduled = False
        self._is_cancelled = False
        self._poll_again()

    def poll(self) -> None:
        """Only the kernel calls this, between two steps of the program."""
        if not self._is_scheduled and not self._is_cancelled and self._is_ready():
            self._is_scheduled = True
            self._kernel.loop.happen(self._owner, None, self._run)

    def _run(self) -> None:
        self._is_scheduled = False
        if not self._is_cancelled and self._is_ready():
            self._handle._run()
            self._poll_again()

    def _poll_again(self) -> None:
        # Not at once: a task that the callback has woken runs first, and may remove this watcher.
        if not self._is_cancelled and self._is_ready():
            self._kernel.soon(self.poll)

    def cancel(self) -> None:
        self._is_cancelled = True

    def cancelled(self) -> bool:
        return self._is_cancelled
