"""Scheduled tasks (``cron=``). Each node that offers one submits it under the same key, so it runs once.

A space that all members hold has two times for each schedule: the last one that was dealt with, so that a missed one
can be made up for, and that of the last run, which is left to finish. It also has a digest of the
schedule and since when that applies, so that no time from before a deploy is made up for.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING
from zlib import crc32

from mesh.base.errors import MeshError, StorageFault
from mesh.base.loggers import escaping_logger
from mesh.core.extension import Context
from mesh.storage.errors import KeepersUnreachable
from mesh.storage.records.clock import SharedClock
from mesh.work.agents.cron import when
from mesh.work.agents.task_function import TaskFunction
from mesh.work.tasks.journal.errors import KeyTaken, UnknownTask
from mesh.work.tasks.journal.wire import id_of

if TYPE_CHECKING:
    from mesh.work.tasks.engine import Engine

SPACE = "mesh.schedules"
SETTLE_S = 5.0  # a node that starts, or is late, hears from the others before it makes up for anything
LOOK_EVERY_S = 30.0  # clocks are set, and machines sleep
LATE_MS = 10_000
AHEAD_MS = 5000  # a stored time that is further in the future comes from a wrong clock

log = escaping_logger("gossamer.tasks")


class Schedule:
    """The schedule of one task function."""

    def __init__(
        self, context: Context, clock: SharedClock, namespace: str, function: TaskFunction, tasks: Engine
    ) -> None:
        assert function.cron is not None
        self._context, self._clock, self._cron, self._tasks = context, clock, function.cron, tasks
        self._namespace, self._name = namespace, function.name
        self._arguments = function.arguments
        self._late_ms = min(LATE_MS, function.offer.keep_ms // 2 or LATE_MS)  # later, the key may be forgotten
        self._version = None if function.arguments is None else function.version  # they may not fit another one
        self._last_key, self._run_key = f"{namespace}/{function.name}", f"{namespace}/{function.name}/run"
        self._digest_key, self._since_key = f"{self._last_key}/digest", f"{self._last_key}/since"
        self._first_key = f"{self._last_key}/first"
        self._digest = 1 + crc32(f"{self._cron.text.lower().split()} {self._cron.zone}".encode())
        self._has_warned = False
        self._own: dict[str, int] = {}  # what this node could not store, while writing to its disk fails

    async def run(self) -> None:
        """Submit it whenever its time has come, until this is cancelled."""
        began, awaited, warned = asyncio.get_running_loop().time(), None, ""
        await asyncio.sleep(SETTLE_S)
        while True:
            try:
                now = await self._clock.now_ms()
                began_ms = now - round((asyncio.get_running_loop().time() - began) * 1000)
                last = self._get(self._last_key) or self._get(self._first_key)
                if last is None:  # its own key, since members that are down may have a last time
                    self._set(self._first_key, last := began_ms)
                elif last > now + AHEAD_MS and self._clock.is_confirmed:
                    self._set(self._last_key, last := now - round(LOOK_EVERY_S * 1000))
                if (due := self._cron.latest(max(last, self._update_since(began_ms)), now)) is not None:
                    if now - due > self._late_ms and due != awaited:  # it may have stood still, while others ran it
                        awaited = due
                        await asyncio.sleep(SETTLE_S)
                    else:
                        await self._deal_with(due, now)
                    continue
                wait_s, warned = (self._cron.next(now) - now) / 1000, ""
            except MeshError as failed:
                if str(failed) != warned:
                    log.warning("the scheduled task %s was not submitted, and will be: %s", self._last_key, failed)
                wait_s, warned = SETTLE_S, str(failed)
            await asyncio.sleep(min(wait_s + 0.001, LOOK_EVERY_S))

    def _update_since(self, began_ms: int) -> int:
        """Since when the mesh has had this schedule, which this node has had since ``began_ms``. While nodes have
        different ones, each stores its own in turn. 0.2 stored none, and is assumed to have had this one."""
        if self._get(self._digest_key) not in (None, self._digest):
            self._set(self._since_key, began_ms)
        self._set(self._digest_key, self._digest)
        return min(began_ms, self._get(self._since_key) or 0)

    async def _deal_with(self, due: int, now: int) -> None:
        """Submit the run of ``due``, unless the one before has not ended. Its time is stored first, so no node can
        overlook it."""
        before = self._get(self._run_key) or self._get(self._last_key)
        if before is None or before == due or not await self._is_active(before):
            self._set(self._run_key, due)
            await self._submit(due, now)
        else:
            self._set(self._run_key, before)
            log.warning(
                "the run of %s at %s is left out: that of %s has not ended", self._last_key, when(due), when(before)
            )
        self._set(self._last_key, max(due, self._get(self._last_key) or due))

    async def _submit(self, due: int, now: int) -> None:
        """A missed time waits for the members that have run longer than this one, since they may have its run."""
        self._warn_of_namesakes()
        is_late = now - due > LATE_MS
        with suppress(KeyTaken):  # a person, or a node with other arguments, has submitted this run already
            await self._tasks.submit(
                self._name, self._arguments, key=when(due), namespace=self._namespace, version=self._version,
                at_ms=now if is_late else due, is_made_up=is_late, by="schedule",
            )  # fmt: skip

    def _warn_of_namesakes(self) -> None:
        """Agents of different names may mean different work by one name, such as "cleanup"."""
        if not self._has_warned and len(agents := self._tasks.agents_for(self._namespace, self._name)) > 1:
            self._has_warned = True
            log.warning(
                "the scheduled task %s is offered by agents of several names, such as %r and %r, and each run goes to "
                "any one of them. If their functions differ, give the tasks different names or namespaces",
                self._last_key,
                *sorted(agents)[:2],
            )

    async def _is_active(self, at_ms: int) -> bool:
        """A schedule waits for no member that is down. So a run counts as ended if no present member knows of it, or
        if it stands still without a majority of its keepers."""
        task = self._tasks.task(id_of(self._namespace, self._name, when(at_ms)))
        with suppress(UnknownTask, KeepersUnreachable):
            status = await task.refresh()
            return not (status.is_over or (status.is_backing_off and task.missing_keepers()))
        return False

    def _get(self, key: str) -> int | None:
        space = self._context.space(SPACE)
        value = space.register(key).value if key in space.live_keys() else None
        value = value if type(value) is int and 0 < value < 1 << 47 else None
        return max(value or 0, self._own[key]) if key in self._own else value

    def _set(self, key: str, value: int) -> None:
        self._own[key] = value
        if self._context.space(SPACE).get(key) != value:
            try:
                self._context.space(SPACE).register(key).set(value)
            except (MeshError, StorageFault):
                return
        del self._own[key]
