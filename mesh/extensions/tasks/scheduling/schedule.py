"""Scheduled tasks (``cron=``). Each node that offers one submits it under the same key, so it runs once.

The progress of each schedule is stored in a space that all members hold, so it needs no member that is down. A missed
run is caught up later, and a run is skipped while the previous one has not ended.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any, Protocol
from zlib import crc32

from gossamer.mesh.base.clock_steps import is_unset
from gossamer.mesh.base.errors import MeshError, StorageFault
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.cron import when
from gossamer.mesh.extensions.agents.task_function import TaskFunction
from gossamer.mesh.extensions.records.clock import SharedClock
from gossamer.mesh.extensions.records.task_names import RESTORED_AT, SCHEDULES
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable
from gossamer.mesh.extensions.tasks.api.handle import TaskHandle
from gossamer.mesh.extensions.tasks.journal.errors import KeyTaken, UnknownTask
from gossamer.mesh.extensions.tasks.journal.wire import id_of
from gossamer.transport.upkeep import Upkeep

SPACE = SCHEDULES
MAKE_UP_AFTER_S = 5.0  # a node that is late hears from the others before it makes up for anything
AGAIN_S = 5.0  # after a submission has failed
CHECK_EVERY_S = 30.0  # no sleep is longer, since clocks are set and machines are suspended
LATE_MS = 10_000  # a time that is further in the past counts as missed
AHEAD_MS = 5000  # a stored time that is further in the future comes from a wrong clock
STORED_LIMIT = 1 << 47  # above every digest, and every time before the year 6000

log = escaping_logger("gossamer.tasks")


class Submitter(Protocol):
    """What a schedule uses of the ``Engine``."""

    async def submit(self, name: str, arguments: Any, **options: Any) -> TaskHandle: ...
    def task(self, id: str) -> TaskHandle: ...
    def agents_for(self, namespace: str, name: str) -> set[str]: ...


def stored_runs(context: Context) -> dict[tuple[str, str], int]:
    """Return the time of the last run of each schedule, by namespace and name."""
    if not context.has_space(SPACE):
        return {}
    space = context.space(SPACE)
    runs = {}
    for key in space.live_keys():
        match key.split("/"), space.get(key):
            case [namespace, name, "run"], int(at_ms) if 0 < at_ms < STORED_LIMIT:
                runs[namespace, name] = at_ms
    return runs


class Schedule:
    """The schedule of one task function."""

    def __init__(
        self, context: Context, clock: SharedClock, namespace: str, function: TaskFunction, tasks: Submitter
    ) -> None:
        assert function.cron is not None
        self._context = context
        self._clock = clock
        self._tasks = tasks
        self._namespace = namespace
        self._name = function.name
        self._cron = function.cron
        self._arguments = function.arguments
        # The arguments may not fit another version of the function.
        self._version = None if function.arguments is None else function.version
        # The key of a run prevents a second one only while the run is kept.
        self._late_ms = min(LATE_MS, function.offer.keep_ms // 2 or LATE_MS)
        self._digest = 1 + crc32(f"{self._cron.text.lower().split()} {self._cron.zone}".encode())

        self._last_key = f"{namespace}/{function.name}"  # the last time that was submitted or skipped
        self._run_key = f"{self._last_key}/run"  # the last time that was not skipped
        self._first_key = f"{self._last_key}/first"  # where to begin while there is no last time
        self._ahead_key = f"{self._last_key}/ahead"  # a last time that was dropped, since it was in the future
        self._digest_key = f"{self._last_key}/digest"  # identifies the expression and the time zone
        self._since_key = f"{self._last_key}/since"  # when the digest last changed
        self._unstored: dict[str, int] = {}  # values that could not be written to the space
        self._has_warned = False

    async def run(self) -> None:
        """Submit the task whenever its time has come, until this is cancelled."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        awaited_ms: int | None = None
        last_warning = ""
        await self._context.catch_up(SPACE)
        while True:
            try:
                now_ms = await self._clock.now_ms()
                # This is computed anew each time, since the wall clock may have been wrong at the start.
                began_ms = now_ms - round((loop.time() - began_s) * 1000)
                last_ms = self._update_last(began_ms, now_ms)
                since_ms = self._update_since(began_ms)
                due_ms = self._cron.latest(max(last_ms, since_ms), now_ms)
                if due_ms is not None:
                    if now_ms - due_ms > self._late_ms and due_ms != awaited_ms:
                        # This node may have been frozen while others ran the task. Their writes need time to arrive.
                        awaited_ms = due_ms
                        await asyncio.sleep(MAKE_UP_AFTER_S)
                    else:
                        await self._submit_or_skip(due_ms, now_ms)
                    continue
                wait_s = (self._cron.next(now_ms) - now_ms) / 1000
                last_warning = ""
            except MeshError as failed:
                if str(failed) != last_warning:
                    log.warning("the scheduled task %s was not submitted; retrying: %s", self._last_key, failed)
                wait_s = AGAIN_S
                last_warning = str(failed)
            await self._sleep_towards(self._context.clock() + wait_s + 0.001)

    async def _sleep_towards(self, due_at: float) -> None:
        clock = self._context.clock
        with Upkeep(lambda: due_at - clock()):
            await asyncio.sleep(min(due_at - clock(), CHECK_EVERY_S))

    def _update_last(self, began_ms: int, now_ms: int) -> int:
        """Return the time up to which nothing is left to submit."""
        last_ms = self._get(self._last_key) or self._get(self._first_key)
        if last_ms is None:
            # Members that are down may have a last time. Writing to that key could replace it, and hide a missed run.
            last_ms = began_ms
            self._set(self._first_key, last_ms)
        elif last_ms > now_ms + AHEAD_MS and self._clock.is_confirmed:
            # A time from a wrong clock would stop the schedule until then. But while no other member confirms this
            # node's clock, that may be the wrong one.
            self._set(self._ahead_key, max(last_ms, self._get(self._ahead_key) or 0))
            last_ms = max(1, now_ms - round(CHECK_EVERY_S * 1000))
            self._set(self._last_key, last_ms)
        elif self._get(self._last_key) is None:
            # The schedule did not exist in the time that the clock has skipped since.
            last_ms += self._clock.shift_ms(last_ms)
        ahead_ms = self._get(self._ahead_key) or 0
        if last_ms < ahead_ms < now_ms - LATE_MS:
            # That time was right after all, and the clocks were behind.
            return ahead_ms
        if is_unset(last_ms) and not is_unset(began_ms):
            return began_ms
        return last_ms

    def _update_since(self, began_ms: int) -> int:
        """Return since when the mesh has had this schedule, which this node has had since ``began_ms``.

        Earlier times are not made up for. Otherwise a deploy that changes the schedule would run the task at once.
        """
        # Data of format 2 has no digest, and is assumed to have had this schedule.
        if self._get(self._digest_key) not in (None, self._digest):
            self._set(self._since_key, began_ms)
        self._set(self._digest_key, self._digest)
        # While nodes have different schedules, each stores its own in turn. So the stored time may be another one's.
        return min(began_ms, self._get(self._since_key) or 0)

    async def _submit_or_skip(self, due_ms: int, now_ms: int) -> None:
        """Submit the run of ``due_ms``, unless the one before has not ended."""
        previous_ms = self._get(self._run_key) or self._get(self._last_key)
        if due_ms <= (self._get(RESTORED_AT) or 0) <= now_ms:
            if previous_ms is not None:
                self._set(self._run_key, previous_ms)
            text = "the run of %s at %s is skipped: a member was restored from a backup since, so it may have run"
            log.warning(text, self._last_key, when(due_ms))
        elif previous_ms is None or previous_ms == due_ms or not await self._is_active(previous_ms):
            # This comes first. After a crash in between, the next run would otherwise overlook this one and overlap it.
            self._set(self._run_key, due_ms)
            await self._submit(due_ms, now_ms)
        else:
            # It may be known only from the last time, which is about to change.
            self._set(self._run_key, previous_ms)
            text = "the run of %s at %s is skipped: the run at %s has not ended"
            log.warning(text, self._last_key, when(due_ms), when(previous_ms))
        # This comes last, so that a failed submission is repeated. Another node may have got further meanwhile.
        self._set(self._last_key, max(due_ms, self._get(self._last_key) or due_ms))

    async def _submit(self, due_ms: int, now_ms: int) -> None:
        self._warn_of_shared_name()
        is_late = now_ms - due_ms > LATE_MS
        # A person, or a node with other arguments, may have submitted this run already.
        with suppress(KeyTaken):
            await self._tasks.submit(
                self._name,
                self._arguments,
                key=when(due_ms),
                namespace=self._namespace,
                version=self._version,
                # With a time long ago, ``tasks(since=…)`` would not list the run.
                at_ms=now_ms if is_late else due_ms,
                # A missed time waits for the members that have run longer than this one, since they may have its run.
                is_made_up=is_late,
                by="schedule",
            )

    def _warn_of_shared_name(self) -> None:
        """Warn once if several agents offer the task. They may mean different work by a name such as "cleanup"."""
        if self._has_warned:
            return
        agents = self._tasks.agents_for(self._namespace, self._name)
        if len(agents) > 1:
            self._has_warned = True
            log.warning(
                "the scheduled task %s is offered by agents of several names, such as %r and %r, and each run goes to "
                "any one of them. If their functions differ, give the tasks different names or namespaces",
                self._last_key,
                *sorted(agents)[:2],
            )

    async def _is_active(self, at_ms: int) -> bool:
        """Whether the run of that time is still under way.

        A schedule waits for no member that is down. So a run counts as ended if no present member knows of it, or if it
        stands still without a majority of its keepers, or until its key is settled.
        """
        task = self._tasks.task(id_of(self._namespace, self._name, when(at_ms)))
        try:
            status = await task.refresh()
        except (UnknownTask, KeepersUnreachable):
            return False
        if status.is_over:
            # Its undos would reverse the work of the next run.
            return status.has_undos and status.is_cleaning_up
        is_stalled = status.owner.is_backing_off and (status.submission.key_obstacle or task.missing_keepers())
        return not is_stalled

    def _get(self, key: str) -> int | None:
        space = self._context.space(SPACE)
        value = space.register(key).value if key in space.live_keys() else None
        # Other members write to the space too, and a malformed value must not end the schedule.
        stored = value if type(value) is int and 0 < value < STORED_LIMIT else None
        if key in self._unstored:
            return max(stored or 0, self._unstored[key])
        return stored

    def _set(self, key: str, value: int) -> None:
        # If the write fails the value stays in memory. Otherwise ``run`` would submit the same time without a pause.
        self._unstored[key] = value
        space = self._context.space(SPACE)
        if space.get(key) != value:
            try:
                space.register(key).set(value)
            except (MeshError, StorageFault):
                return
        del self._unstored[key]
