"""What a node holds while it owns a task: the journal, at most one slot, and threads that outlived their calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import cached_property
from typing import Any

from msgspec import Raw

from mesh.storage.errors import KeepersUnreachable, UnknownBlob
from mesh.storage.records.clock import SharedClock
from mesh.work.tasks.execution.progress import ProgressReports
from mesh.work.tasks.journal.entries import AnyEntry, Queued, StepCompleted, large_of
from mesh.work.tasks.journal.errors import Fatal
from mesh.work.tasks.journal.interface import Journal
from mesh.work.tasks.scheduling.slots import Slots

PRELOADED_BYTES_MAX = 64 << 20
AGAIN_S = 1.0
QUEUED_S = 1.0  # a longer wait for a slot is recorded, so that other nodes can give it as the reason


class Ownership:
    """It begins with a slot. ``is_leaving``: the task moves at its next safe point; ``must_stop``: at once.
    ``wall_ms`` is this node's own clock, for the timeline."""

    def __init__(self, journal: Journal, slots: Slots, clock: SharedClock, wall_ms: Callable[[], int]) -> None:
        self.journal, self.clock, self.wall_ms, self._slots = journal, clock, wall_ms, slots
        self.epoch = 0
        self.has_slot, self._is_queued = True, False
        self.is_leaving = self.must_stop = False
        self.threads: dict[str, asyncio.Future[Any]] = {}  # that still run, by the name of their step
        self._preloaded: dict[bytes, bytes] = {}
        self._waiting: dict[asyncio.Future[None], Callable[[], object]] = {}

    @cached_property
    def reports(self) -> ProgressReports:
        return ProgressReports(self.journal)

    def flush_reports(self) -> None:
        """Call it before any other entry is written."""
        if "reports" in self.__dict__:
            self.reports.flush()

    def add(self, entry: AnyEntry) -> None:
        """Write an entry soon."""
        self.flush_reports()
        self.journal.add(entry)

    # -- waiting -----------------------------------------------------------------------------------------------------

    async def wait(self, holds: Callable[[], object], seconds: float | None = None) -> bool:
        """Wait until ``holds``, at most ``seconds``; whether it does. It is asked at each ``notify``."""
        if holds():
            return True
        loop = asyncio.get_running_loop()
        woken: asyncio.Future[None] = loop.create_future()
        self._waiting[woken] = holds
        timer = None if seconds is None else loop.call_later(max(0.0, seconds), _wake, woken)
        try:
            await woken
        finally:
            del self._waiting[woken]
            if timer is not None:
                timer.cancel()
        return bool(holds())

    def notify(self) -> None:
        """Something has changed."""
        for woken, holds in self._waiting.items():
            if holds():
                _wake(woken)

    # -- the slot ----------------------------------------------------------------------------------------------------

    def request_slot(self, *, force: bool = False) -> None:
        """Get a slot as soon as one is free. A task that is about to end or move takes one beyond the limit."""
        if self.has_slot:
            return
        if force or self.is_leaving:
            self._slots.withdraw(self._on_slot)
            self._slots.take()
            self._on_slot()
        else:
            self._slots.request(self._on_slot)

    async def wait_for_slot(self, is_over: Callable[[], object]) -> None:
        """After ``request_slot``, wait until the task has it, or ``is_over``."""
        if not await self.wait(lambda: self.has_slot or is_over(), QUEUED_S):
            self.request_slot()  # it may have got one, and given it back, before this was woken
            self._record_queued(not self.has_slot)
            await self.wait(lambda: self.has_slot or is_over())
        if not is_over():
            self._record_queued(False)

    def _record_queued(self, is_queued: bool) -> None:
        if is_queued != self._is_queued:
            self._is_queued = is_queued
            self.flush_reports()
            self.journal.add(Queued(is_queued))

    def _on_slot(self) -> None:
        self.has_slot = True
        self.notify()

    def give_slot(self) -> None:
        self._slots.withdraw(self._on_slot)
        if self.has_slot:
            self.has_slot = False
            self._slots.give()
        else:
            self._is_queued = False  # its attempt has ended, which also ends that in its status

    def hold_slot(self, name: str, ended: asyncio.Future[Any]) -> None:
        """The function of that step (or "": of the task) still runs, and takes a slot of its own until it has ended."""
        self._slots.take()
        self.threads[name] = ended

        def release(_: object) -> None:
            self._slots.give()
            if self.threads.get(name) is ended:
                del self.threads[name]
            self.notify()

        ended.add_done_callback(release)

    # -- large values ------------------------------------------------------------------------------------------------

    async def preload(self) -> None:
        """Load the large results of steps, so that a replay does not wait for them inside a timeout."""
        room = PRELOADED_BYTES_MAX
        for outcome in [*self.journal.status.outcomes.values()]:
            stored = outcome.entry.stored if isinstance(outcome.entry, StepCompleted) else None
            if stored is not None and (large := large_of(stored)) is not None and 0 < large.size <= room:
                room -= large.size
                self._preloaded[bytes(stored)] = await self.load(stored)

    async def load(self, stored: Raw) -> bytes:
        """A recorded value, however long its keepers are away. Raises ``Fatal`` for one whose blob is gone."""
        if large_of(stored) is None:
            return bytes(stored)
        if (found := self._preloaded.pop(bytes(stored), None)) is not None:
            return found
        while True:
            try:
                return await self.journal.load(stored)
            except UnknownBlob as gone:
                raise Fatal(
                    f"a large value of the task has expired, 90 days after it was stored: {gone.blob}"
                ) from None
            except KeepersUnreachable:
                await asyncio.sleep(AGAIN_S)


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
