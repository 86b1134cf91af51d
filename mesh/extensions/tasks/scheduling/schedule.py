"""Scheduled tasks (``cron=``). Each node with an agent of that name submits a run under the same key, so it runs once.

A time at which the node has no quorum counts as missed. The latest missed run is made up later. While the previous run
has not ended, that one waits, and a run that is on time is skipped.
"""

import asyncio
from contextlib import suppress
from typing import Any, Protocol
from zlib import crc32

from gossamer.mesh.base.clock_steps import is_unset
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.cron import when
from gossamer.mesh.extensions.agents.task_function import TaskFunction
from gossamer.mesh.extensions.records.records import Records
from gossamer.mesh.extensions.records.task_names import RESTORED_AT, SCHEDULES
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable
from gossamer.mesh.extensions.tasks.api.handle import TaskHandle
from gossamer.mesh.extensions.tasks.journal.errors import KeyTaken, UnknownTask
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.extensions.tasks.journal.wire import id_of
from gossamer.mesh.extensions.tasks.scheduling.schedule_state import Registers, Run, read_time
from gossamer.mesh.migrations.shared_schedules import SharedSchedule
from gossamer.transport.upkeep import Upkeep

MAKE_UP_AFTER_S = 5.0  # a node that is late hears from the others before it makes up for anything
AGAIN_S = 5.0  # after a submission has failed
CHECK_EVERY_S = 30.0  # no sleep is longer, since clocks are set and machines are suspended
LATE_MS = 10_000  # a time that is further in the past counts as missed
AHEAD_MS = 5000  # a stored time that is further in the future comes from a wrong clock
# Only its author knows how long a run may take. A default limit would cancel a slow one, or let two overlap.
IF_IT_HANGS = "if it hangs, end it with `gossamer task cancel ID`, and give the task a timeout="

log = escaping_logger("gossamer.tasks")


class Submitter(Protocol):
    """What a schedule uses of the ``Engine``."""

    async def submit(self, name: str, arguments: Any, **options: Any) -> TaskHandle: ...
    def task(self, id: str) -> TaskHandle: ...
    def can_run(self, status: Status) -> bool: ...
    def reason_of(self, status: Status, missing: list[str]) -> str: ...


class Schedule:
    """The schedule of one task function of one agent."""

    def __init__(
        self, context: Context, records: Records, namespace: str, agent: str, function: TaskFunction, tasks: Submitter
    ) -> None:
        assert function.cron is not None
        self._context = context
        self._records = records
        self._clock = records.clock
        self._tasks = tasks
        self._namespace = namespace
        self._agent = agent
        self._name = function.name
        self._needs_quorum = function.quorum
        self._cron = function.cron
        self._arguments = function.arguments
        self._own_version = function.version or ""
        # The arguments may not fit another version of the function.
        self._version = None if function.arguments is None else function.version
        # The key of a run prevents a second one only while the run is kept.
        self._late_ms = min(LATE_MS, function.offer.keep_ms // 2 or LATE_MS)
        self._digest = 1 + crc32(f"{self._cron.text.lower().split()} {self._cron.zone}".encode())
        self._title = f"{namespace}/{function.name} of {agent}"
        self._own = Registers(context, f"{namespace}/{function.name}/{agent}")
        self._shared = SharedSchedule(context, namespace, function.name)
        self._last_warning = ""

    async def run(self) -> None:
        """Submit the task whenever its time has come, until this is cancelled."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        awaited_ms: int | None = None
        was_cut_off = False
        await self._context.catch_up(SCHEDULES)
        while True:
            try:
                now_ms = await self._clock.now_ms()
                # This is computed anew each time, since the wall clock may have been wrong at the start.
                began_ms = now_ms - round((loop.time() - began_s) * 1000)
                self._shared.update_switch(now_ms)
                last_ms = self._update_last(began_ms, now_ms)
                since_ms = self._update_since(began_ms)
                due_ms = self._cron.latest(max(last_ms, since_ms), now_ms)
                if due_ms is not None:
                    if self._needs_quorum and (obstacle := await self._records.check_quorum()):
                        self._warn("the scheduled task %s waits for a quorum: %s", obstacle)
                        was_cut_off = True
                        with Upkeep():
                            await self._records.members.changed(AGAIN_S)
                    elif was_cut_off or (now_ms - due_ms > self._late_ms and due_ms != awaited_ms):
                        # Others may have run the task while this node was frozen or cut off. Their writes need time.
                        awaited_ms = due_ms
                        was_cut_off = False
                        await asyncio.sleep(MAKE_UP_AFTER_S)
                    elif not await self._submit_or_skip(due_ms, last_ms, now_ms):
                        # No event reports the end of the previous run.
                        again_s = min(CHECK_EVERY_S, (self._cron.next(now_ms) - now_ms) / 1000)
                        await self._sleep_towards(self._context.clock() + again_s + 0.001)
                    continue
                wait_s = (self._cron.next(now_ms) - now_ms) / 1000
                was_cut_off = False
                self._last_warning = ""
            except MeshError as failed:
                self._warn("the scheduled task %s was not submitted; retrying: %s", str(failed))
                wait_s = AGAIN_S
            await self._sleep_towards(self._context.clock() + wait_s + 0.001)

    def _warn(self, text: str, cause: str) -> None:
        if cause != self._last_warning:
            log.warning(text, self._title, cause)
        self._last_warning = cause

    async def _sleep_towards(self, due_at: float) -> None:
        clock = self._context.clock
        with Upkeep(lambda: due_at - clock()):
            await asyncio.sleep(min(due_at - clock(), CHECK_EVERY_S))

    def _get(self, field: str) -> int | None:
        return self._own.get(field) or self._shared.registers.get(field)

    def _set_last(self, at_ms: int) -> None:
        self._own.set("last", at_ms)
        self._shared.set_last(at_ms)

    def _update_last(self, began_ms: int, now_ms: int) -> int:
        """Return the time up to which nothing is left to submit."""
        own_ms = self._own.get("last") or self._own.get("first")
        if own_ms is None:
            # Members that are down may have a last time. Writing to that key could replace it, and hide a missed run.
            own_ms = self._get("last") or self._get("first") or began_ms
            self._own.set("first", own_ms)
        last_ms = max(own_ms, self._shared.last_ms())
        if last_ms > now_ms + AHEAD_MS and self._clock.is_confirmed:
            # A time from a wrong clock would stop the schedule until then. But while no other member confirms this
            # node's clock, that may be the wrong one.
            self._own.set("ahead", max(last_ms, self._get("ahead") or 0))
            last_ms = max(1, now_ms - round(CHECK_EVERY_S * 1000))
            self._set_last(last_ms)
        elif self._get("last") is None:
            # The schedule did not exist in the time that the clock has skipped since.
            last_ms += self._clock.shift_ms(last_ms)
        ahead_ms = self._get("ahead") or 0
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
        if self._get("digest") not in (None, self._digest):
            self._own.set("since", began_ms)
        self._own.set("digest", self._digest)
        # While nodes have different schedules, each stores its own in turn. So the stored time may be another one's.
        return min(began_ms, self._get("since") or 0)

    async def _submit_or_skip(self, due_ms: int, last_ms: int, now_ms: int) -> bool:
        """Submit the run of ``due_ms``, unless the one before has not ended. Return False if it waits for that."""
        shared_key = self._shared.key_of(due_ms)
        run = Run(due_ms, shared_key or f"{self._agent}/{self._cron.name_of(due_ms)}")
        previous = max(filter(None, (self._own.last_run(), self._shared.last_run())), default=None)
        if due_ms <= (read_time(self._context, RESTORED_AT) or 0) <= now_ms:
            text = "the run of %s at %s is skipped: a member was restored from a backup since, so it may have run"
            log.warning(text, self._title, when(due_ms))
        elif previous and previous.key == run.key and previous.due_ms <= last_ms:
            log.info("the run %s was submitted earlier, by a node with another tz database", run.key)
        elif previous and previous.key != run.key and (obstacle := await self._obstacle(previous)):
            if now_ms - due_ms > LATE_MS:
                # The outage that has made this run late may have held up that one too.
                self._warn("the missed run of %s waits: %s", f"the run at {when(previous.due_ms)} has not ended")
                return False
            log.warning("the run of %s at %s is skipped: %s; %s", self._title, when(due_ms), obstacle, IF_IT_HANGS)
        else:
            if previous and previous.key != run.key:
                self._own.set("previous", [*previous])
            # This comes first. After a crash in between, the next run would otherwise overlook this one and overlap it.
            self._own.set("run", [*run])
            if shared_key:
                self._shared.registers.set("run", due_ms)
            await self._submit(run, None if shared_key else self._agent, now_ms)
        # This comes last, so that a failed submission is repeated. Another node may have got further meanwhile.
        self._set_last(max(due_ms, self._own.get("last") or 0, self._shared.last_ms()))
        return True

    async def _submit(self, run: Run, agent: str | None, now_ms: int) -> None:
        is_late = now_ms - run.due_ms > LATE_MS
        # A person, or a node with other arguments, may have submitted this run already.
        with suppress(KeyTaken):
            await self._tasks.submit(
                self._name,
                self._arguments,
                key=run.key,
                namespace=self._namespace,
                agent=agent,
                version=self._version,
                # With a time long ago, ``tasks(since=…)`` would not list the run.
                at_ms=now_ms if is_late else run.due_ms,
                # A missed time waits for the members that have run longer than this one, since they may have its run.
                is_made_up=is_late,
                by="schedule",
            )

    async def _obstacle(self, run: Run) -> str:
        """Describe that run if it is still under way, or return "".

        One run must not stop the schedule for as long as a member is down. So it counts as ended if no present member
        knows of it or has its version, or if it stands still without a majority of its keepers, or until its key is
        settled.
        """
        task = self._tasks.task(id_of(self._namespace, self._name, run.key))
        try:
            status = await task.refresh()
        except UnknownTask, KeepersUnreachable:
            return ""
        # Unlike ``task.reason``, this does not make the handle follow the task.
        reason = self._tasks.reason_of(status, task.missing_keepers())
        text = f"the run at {when(run.due_ms)} has not ended (task {task.id}{reason and ': '}{reason})"
        if status.is_over:
            # Its undos would reverse the work of the next run.
            return text if status.has_undos and status.is_cleaning_up else ""
        has_other_version = (status.starts or status.version) and (status.version or "") != self._own_version
        if has_other_version and not self._tasks.can_run(status):
            log.warning("the schedule of %s continues, although %s", self._title, text)
            return ""
        is_stalled = status.owner.is_backing_off and (status.submission.key_obstacle or task.missing_keepers())
        return "" if is_stalled else text
