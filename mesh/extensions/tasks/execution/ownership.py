"""The resources of a node that runs a task: its journal, a concurrency slot, and work that outlives its call."""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Any

from msgspec import Raw

from gossamer.mesh.base.retry_hints import rate_limit_s
from gossamer.mesh.base.waits import retry
from gossamer.mesh.extensions.records.clock import SharedClock
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable, UnknownBlob
from gossamer.mesh.extensions.tasks.execution.progress import ProgressReports
from gossamer.mesh.extensions.tasks.journal.entries import JournalEntry, Queued, StepCompleted
from gossamer.mesh.extensions.tasks.journal.errors import Fatal
from gossamer.mesh.extensions.tasks.journal.interface import TaskJournal
from gossamer.mesh.extensions.tasks.journal.large_values import large_of
from gossamer.mesh.extensions.tasks.scheduling.slots import Slots
from gossamer.mesh.extensions.tasks.store.key_settlement import KeySettlement
from gossamer.transport.tasks import resolve_if_pending

PRELOADED_BYTES_MAX = 64 << 20  # size of the results that one task holds in memory for its replay
AGAIN_S = 1.0  # between tries to load a value whose keepers are unreachable
ONCE_S = 3600.0  # the longest that a cancel, a move or an undo waits for a ``once`` or a thread; a guess
QUEUED_S = 1.0  # a longer wait for a slot is recorded, so that other nodes can give it as the reason


class Ownership:
    """The state that all attempts of a run share. The caller has already taken one of ``slots`` for it.

    ``wall_ms`` is this node's own clock, for the timeline. Times on which another node acts come from ``clock``.
    """

    def __init__(
        self,
        journal: TaskJournal,
        key: KeySettlement,
        slots: Slots,
        clock: SharedClock,
        wall_ms: Callable[[], int],
        entropy: Callable[[int], bytes],
        rng: Random,
    ) -> None:
        self.journal = journal
        self.key = key
        self.clock = clock
        self.wall_ms = wall_ms
        self.entropy = entropy
        self.rng = rng  # for the pauses of steps
        self.epoch = 0
        self.has_slot = True
        self.is_leaving = False  # the task moves at its next safe point
        self.has_successor = False  # another worker was present when this one began to leave
        self.must_stop = False  # the task moves at once
        self.threads: dict[object, asyncio.Future[Any]] = {}  # that still run, by the ``name`` of ``hold_slot``
        self.onces: dict[str, asyncio.Task[None]] = {}  # the functions of those that run, whether awaited or not
        self.has_cut_onces = False
        self.awaits_threads = False  # before a move or a retry, since one runs under a lock that these would take over
        self.once_results: list[StepCompleted] = []  # those that a majority may lack
        self.late_results: list[StepCompleted] = []  # those that this journal can no longer take
        self.is_regaining_locks = False  # from the takeover of a lock's holder until its first new work under that lock
        self.is_simulated = False
        self.grace_s = 0.0  # for a running ``once`` after a forced cancel, and for the steps of a saga
        self._slots = slots
        self._has_met_limit = False  # a rate limit, since the task last got a slot
        self._is_queued = False  # as last recorded
        self._reports: ProgressReports | None = None
        self._preloaded: dict[bytes, bytes] = {}  # by the reference that the journal has
        self._waiting: dict[asyncio.Future[None], Callable[[], object]] = {}  # the condition of each ``wait``

    @property
    def reports(self) -> ProgressReports:
        """The buffer for progress and partial results. It is created at first use."""
        if self._reports is None:
            self._reports = ProgressReports(self.journal)
        return self._reports

    def flush_reports(self) -> None:
        """Call this before any other entry is written, or that entry would overtake earlier reports."""
        if self._reports is not None:
            self._reports.flush()

    def add(self, entry: JournalEntry) -> None:
        """Write an entry soon."""
        self.flush_reports()
        self.journal.add(entry)

    def write(self, entry: JournalEntry | None, **options: bool) -> asyncio.Future[int]:
        """Write an entry now. See ``TaskJournal.write``."""
        self.flush_reports()
        return self.journal.write(entry, **options)

    def keep_once_result(self, entry: StepCompleted) -> None:
        """Remember a result that is about to be written, in case another node has taken the task over."""
        if self.journal.is_lost:
            self.late_results.append(entry)
            return
        if not self.journal.backlog:
            self.once_results.clear()
        self.once_results.append(entry)

    def cut_onces(self) -> None:
        """Cancel the function of each running ``once``, which is then uncertain. Nothing waits for it any more."""
        self.has_cut_onces = True
        for running in self.onces.values():
            running.cancel()
        self.onces.clear()
        self.notify()

    # -- waiting -----------------------------------------------------------------------------------------------------

    async def wait(self, holds: Callable[[], object], seconds: float | None = None) -> bool:
        """Wait at most ``seconds`` until ``holds()`` is true. It is checked at each ``notify``.

        Returns whether it is true now. Another branch may have made it false again before this one continued.
        """
        if holds():
            return True
        loop = asyncio.get_running_loop()
        woken: asyncio.Future[None] = loop.create_future()
        self._waiting[woken] = holds
        timer = None if seconds is None else loop.call_later(max(0.0, seconds), resolve_if_pending, woken)
        try:
            await woken
        finally:
            del self._waiting[woken]
            if timer is not None:
                timer.cancel()
        return bool(holds())

    def notify(self) -> None:
        """Wake each ``wait`` whose condition is true. Call this after a change that a condition may read."""
        for woken, holds in self._waiting.items():
            if holds():
                resolve_if_pending(woken)

    def has_news(self) -> bool:
        """Return whether entries are under way, or a ``wait`` is about to return."""
        return not self.journal.is_idle or any(woken.done() for woken in self._waiting)

    def settle_key(self) -> None:
        """Begin to settle the key of the task, unless that is under way. ``notify`` follows."""

        async def settle() -> None:
            await self.key.settle()
            self.notify()

        self.journal.run_beside(settle, "key of a task")

    # -- the slot ----------------------------------------------------------------------------------------------------

    def request_slot(self, *, force: bool = False, is_exempt: bool = False) -> None:
        """Get a slot as soon as one is free. A task that is about to end or move takes one beyond the limit.

        With ``is_exempt``, it does not wait for the end of a rate limit.
        """
        if self.has_slot:
            return
        # A ``once`` that has outlived its call may hold the last slot, and may need the task to go on.
        if force or self.is_leaving or not self.threads.keys().isdisjoint(self.onces):
            self._slots.withdraw(self._on_slot)
            self._slots.take()
            self._on_slot()
        else:
            is_exempt = is_exempt or self.is_regaining_locks
            self._slots.request(self._on_slot, has_met_limit=self._has_met_limit, is_exempt=is_exempt)

    async def wait_for_slot(self, is_over: Callable[[], object]) -> None:
        """After ``request_slot``, wait until the task has it, or ``is_over``."""

        def may_continue() -> object:
            return self.has_slot or is_over()

        if not await self.wait(may_continue, QUEUED_S):
            # The task may have got a slot and given it back before this was woken. Then it is no longer in the queue.
            self.request_slot()
            self._record_queued(not self.has_slot)
            await self.wait(may_continue)
        if not is_over():
            self._record_queued(False)

    def _record_queued(self, is_queued: bool) -> None:
        if is_queued != self._is_queued:
            self._is_queued = is_queued
            self.add(Queued(is_queued))

    def _on_slot(self) -> None:
        self._has_met_limit = False
        self.has_slot = True
        self.notify()

    def obey_rate_limit(self, error: BaseException, *, is_retry: bool = False) -> None:
        """Let no task of this function begin or resume here during the rate limit that ``error`` may report.

        A task has no slot between its tries. So the whole backlog would begin, and spend its tries on the same limit.
        A retry holds back no other task, since its own request may be what exceeds the limit. It still goes first.
        """
        pause_s = rate_limit_s(error)
        if pause_s is not None:
            self._has_met_limit = True
            if not is_retry:
                self._slots.pause(pause_s)

    @property
    def rate_limit_left_s(self) -> float:
        return self._slots.pause_left_s

    def on_takeover(self) -> None:
        """Put the replay off during a rate limit, since code outside of steps may call the service.

        The holder of a lock is replayed at once, which renews its lease. It waits before its first new work instead.
        """
        status = self.journal.status
        self.is_regaining_locks = status.leases.is_held
        if self.rate_limit_left_s and not self.is_regaining_locks:
            self._has_met_limit = bool(status.operations.failed_tries)
            self.give_slot()

    def give_slot(self) -> None:
        """Give the slot back, or withdraw the request for one."""
        self._slots.withdraw(self._on_slot)
        if self.has_slot:
            self.has_slot = False
            self._slots.give()
        else:
            # This needs no entry: the attempt has ended, which also clears ``is_queued`` in the status.
            self._is_queued = False

    def hold_slot(self, name: object, ended: asyncio.Future[Any]) -> None:
        """Take a further slot until ``ended``, for a function that has outlived its call.

        ``name`` is that of its step, or "" for the function of the task. The next try of that step waits for it.
        A job that the function has given to an executor has the pair of that name and itself.
        """
        # A thread cannot be cancelled. If it did not count, timeouts would pile up threads beyond the agent's limit.
        self._slots.take()
        ended.add_done_callback(lambda _: self._slots.give())
        self.follow(name, ended)

    def follow(self, name: object, ended: asyncio.Future[Any]) -> None:
        """Count work as running until ``ended``. ``name`` is as for ``hold_slot``."""
        self.threads[name] = ended

        def release(_: object) -> None:
            # A later try of the step may have left a thread under the same name.
            if self.threads.get(name) is ended:
                del self.threads[name]
            self.notify()

        ended.add_done_callback(release)

    def has_work_of(self, step: str) -> bool:
        """Return whether the function, a thread or a job of ``step`` has outlived its call, and still runs."""
        return any(step == (name[0] if isinstance(name, tuple) else name) for name in self.threads)

    # -- large values ------------------------------------------------------------------------------------------------

    async def preload(self) -> None:
        """Load the large results of steps, so that a replay does not wait for them inside a timeout."""
        free_bytes = PRELOADED_BYTES_MAX
        for outcome in [*self.journal.status.outcomes.values()]:
            if not isinstance(outcome.entry, StepCompleted):
                continue
            stored = outcome.entry.stored
            large = large_of(stored)
            if large is not None and 0 < large.size <= free_bytes:
                free_bytes -= large.size
                self._preloaded[bytes(stored)] = await self.load(stored)

    async def load(self, stored: Raw) -> bytes:
        """Return a recorded value. Raises ``Fatal`` if its blob has expired."""
        if large_of(stored) is None:
            return bytes(stored)
        preloaded = self._preloaded.pop(bytes(stored), None)
        if preloaded is not None:
            return preloaded
        try:
            # The function got this value before. An error in its place could send a replay down another branch.
            return await retry(lambda: self.journal.load(stored), KeepersUnreachable, AGAIN_S, is_upkeep=True)
        except UnknownBlob as expired:
            raise Fatal(f"a large value of the task has expired, 90 days after it was stored: {expired.blob}") from None
