"""A route from a broker into the mesh. It reads ahead within a window, and acknowledges what the target holds."""

from __future__ import annotations

import asyncio
import logging
import re
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby
from operator import attrgetter
from typing import TypeVar

from mesh.base.error_texts import summary
from mesh.base.errors import MeshError, StorageFault
from mesh.base.urls.errors import AdapterError
from mesh.core.extension import Context
from mesh.integrations.brokers.broker import RECEIVE_S, Broker, Record
from mesh.integrations.brokers.ends import Ends
from mesh.integrations.brokers.errors import Unusable
from mesh.integrations.brokers.flow import Flow
from mesh.integrations.brokers.table import RouteTable
from mesh.integrations.brokers.targets import TARGETS, Publication
from mesh.integrations.brokers.via import digest
from mesh.integrations.connections.supervisor import CALL_S, CHECK_SERVER
from mesh.transport.backoff import Backoff

T = TypeVar("T")

WINDOW_LEAST, WINDOW_MAX = 16, 20_000  # records that are not acknowledged; beyond them the rest waits in the broker
ROUNDS_AHEAD = 4  # the window holds this many rounds of deliveries
WAIT_MIN_S, WAIT_MAX_S = 0.05, 1.0  # before the mesh is asked again; doubled each time
RETRY_MIN_S, RETRY_MAX_S = 0.25, 10.0  # before a function that has failed is called again; doubled each time
REPORT_AFTER_S = 3.0  # a shorter wait is usual, for example after a start

log = logging.getLogger("gossamer.adapters")


class Inbound(Flow):
    """Delivers records. Each connection to the broker has its own ``_Session``, since an acknowledgement is valid only
    on the connection that has received the record."""

    def __init__(self, context: Context, ends: Ends, table: RouteTable) -> None:
        super().__init__(context, ends, table)
        self.target = TARGETS[ends.mesh.kind](context, ends)
        self.window = min(WINDOW_MAX, max(WINDOW_LEAST, ROUNDS_AHEAD * ends.mesh.batch * ends.mesh.parallel))
        self.joined = asyncio.Event()
        self._group = _group_of(context.node.mesh_name, str(ends.mesh))
        self._session: _Session | None = None
        self._delivered_at = context.clock()

    def loops(self) -> list[Callable[[], Awaitable[None]]]:
        return [self._join, self._stay_subscribed]

    async def _stay_subscribed(self) -> None:
        while not self.stopping.is_set():
            was_subscribed = False
            with suppress(AdapterError):  # the supervisor has reported it, and pauses before it connects again
                async with self.broker.use(None) as broker:
                    await _in_time(broker.subscribe(self.window, self._group))
                    was_subscribed = True
                    await self._read(broker)
            if was_subscribed and not self.ends.broker.is_durable:
                self.lose(0, "the connection to the broker is interrupted, and what is sent meanwhile is missed")

    async def _join(self) -> None:
        await (self.context.wait_for_mesh() if self.ends.broker.is_durable else self.enter())
        self.joined.set()

    async def _read(self, broker: Broker) -> None:
        self.ready.set()
        self._session = _Session(self, broker)
        try:
            await self._session.run()
        finally:
            self._session, self.waiting_for = None, ""

    async def drain(self) -> None:
        if self._session is not None:
            await self._session.drain()

    async def deliver(self, records: Sequence[Record]) -> Sequence[Publication] | None:
        """Retry until the target has the records. Returns None if the route stops first. Raises ``Unusable``."""
        clock, began = self.context.clock, self.context.clock()
        rng = self.context.rng("backoff")
        while_unreached = Backoff(WAIT_MIN_S, WAIT_MAX_S, rng)
        while_failing = Backoff(RETRY_MIN_S, RETRY_MAX_S, rng)
        retries = self.ends.mesh.retries
        while True:
            try:
                publications = await self.target.deliver(records)
            except Unusable as wrong:
                if not wrong.may_pass or len(records) > 1 or not retries:
                    self.set_waiting("")
                    raise
                retries -= 1
                pause_s = while_failing.next_s()
                reason = str(wrong)
            except (MeshError, StorageFault) as failed:
                pause_s = while_unreached.next_s()
                reason = str(failed)
            else:
                self._delivered_at = clock()
                if self.waiting_for:
                    self.set_waiting("")
                return publications
            if clock() - max(began, self._delivered_at) >= REPORT_AFTER_S:
                self.set_waiting(reason)
            if await _is_set(self.stopping, pause_s):
                return None


@dataclass(slots=True)
class _Job:
    """Records of one partition that are delivered together. ``parts`` is a stack of what is left of them."""

    parts: list[list[Record]]
    finished: list[Record] = field(default_factory=list)
    publications: list[Publication] = field(default_factory=list)


@dataclass(slots=True)
class _Partition:
    """``jobs``: those that are not acknowledged, the oldest first."""

    waiting: list[Record] = field(default_factory=list)
    jobs: deque[_Job] = field(default_factory=deque)
    running: int = 0


class _Session:
    """The records of one connection. Those that are not acknowledged when it ends are the broker's again."""

    def __init__(self, flow: Inbound, broker: Broker) -> None:
        self._flow, self._broker, self._end = flow, broker, flow.ends.mesh
        self._partitions: dict[int | str, _Partition] = {}
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._held = self._running = self._lost = 0
        self._finished: list[Record] = []  # may be acknowledged, in this order
        self._publications: deque[Publication] = deque()
        self._is_acknowledging = self._is_over = False
        self._has_finished, self._has_space, self._changed = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def run(self) -> None:
        """Raises what the driver raises."""
        loops = [asyncio.create_task(each) for each in (self._receive(), self._acknowledge())]
        try:
            done, _ = await asyncio.wait(loops, return_when=asyncio.FIRST_COMPLETED)
            next(each for each in loops if each in done).result()
        except (Exception, asyncio.CancelledError):  # not when it is collected, after its loop was closed
            self._is_over = True
            self._changed.set()
            for each in (tasks := (*loops, *self._tasks)):
                each.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            if self._held and not self._broker.is_durable:
                self._flow.lose(self._held, "the connection to the broker has ended before they were delivered")
            raise

    async def drain(self) -> None:
        while not self._is_over and (self._running or self._finished or self._is_acknowledging):
            self._changed.clear()
            await self._changed.wait()

    async def _receive(self) -> None:
        flow, broker = self._flow, self._broker
        while True:
            if not self._is_open() or 2 * self._held > flow.window:
                self._has_space.clear()
                await _is_set(self._has_space if flow.joined.is_set() else flow.joined, RECEIVE_S)
            records = await _in_time(broker.receive(flow.window - self._held if self._is_open() else 0))
            flow.broker.succeeded()
            is_mine = broker.is_durable or (flow.joined.is_set() and flow.is_first())
            if broker.lost > self._lost and is_mine:
                flow.lose(broker.lost - self._lost, "the broker has dropped them before the route had read them")
            self._lost = broker.lost if flow.joined.is_set() else self._lost
            if is_mine:
                self._add(records)
            await asyncio.sleep(0)  # a driver with records at hand may never have to wait

    def _is_open(self) -> bool:
        return self._flow.joined.is_set() and not self._flow.stopping.is_set()

    def _add(self, records: Sequence[Record]) -> None:
        self._held += len(records)
        touched: dict[int | str, _Partition] = {}
        for name, some in groupby(records, attrgetter("partition")):
            touched[name] = self._partitions.setdefault(name, _Partition())
            touched[name].waiting += some
        for name in touched:
            self._advance(name)

    def _advance(self, name: int | str) -> None:
        """Pass on what has finished without a gap before it, and start the next jobs."""
        partition, end = self._partitions[name], self._end
        while partition.jobs:
            job = partition.jobs[0]
            self._finished += job.finished
            self._publications += job.publications
            job.finished, job.publications = [], []
            if job.parts:
                break
            partition.jobs.popleft()
        while partition.waiting and partition.running < end.parallel and not self._flow.stopping.is_set():
            partition.jobs.append(job := _Job([partition.waiting[: end.batch]]))
            del partition.waiting[: end.batch]
            partition.running += 1
            self._running += 1
            task = asyncio.create_task(self._work(name, job))
            self._tasks[task] = None
            task.add_done_callback(self._tasks.pop)
        if self._finished:
            self._has_finished.set()
        if not (partition.jobs or partition.waiting):
            del self._partitions[name]

    async def _work(self, name: int | str, job: _Job) -> None:
        await asyncio.sleep(0)  # with eager tasks, it would otherwise run inside of `_advance`
        try:
            while job.parts and await self._deliver_part(job):
                pass
        except Exception as failed:
            log.exception("the route %s has failed", self._flow.name)
            self._flow.fail(summary(failed), "This is a bug in gossamer; please report it")
        self._partitions[name].running -= 1
        self._running -= 1
        self._advance(name)
        self._changed.set()

    async def _deliver_part(self, job: _Job) -> bool:
        """Deliver, split or reject the next part of a job. False: the route stops."""
        flow, part = self._flow, job.parts[-1]
        fresh = [each for each in part if not (each.headers and flow.target.is_loop(each))]
        if self._end.kind == "task" and not part[0].id:  # so that the route's own retries give one task
            part[0].id = f"{flow.context.rng('bridges').getrandbits(128):032x}"
        try:
            if (publications := await flow.deliver(fresh) if fresh else ()) is None:
                return False
        except Unusable as wrong:
            if len(part) > 1:  # the halves show which of them is at fault
                job.parts[-1:] = part[len(part) // 2 :], part[: len(part) // 2]
                return not flow.stopping.is_set()
            if not await flow.reject(part[0], str(wrong)):
                return False
        else:
            flow.counts.looped += len(part) - len(fresh)
            flow.counts.delivered += len(fresh) - len(publications)
            job.publications += publications
        job.finished += job.parts.pop()
        return True

    async def _acknowledge(self) -> None:
        flow = self._flow
        while True:
            await self._has_finished.wait()
            self._has_finished.clear()
            records, self._finished, self._is_acknowledging = self._finished, [], True
            publications, self._publications = self._publications, deque()
            await _in_time(self._broker.acknowledge(records))
            try:
                while publications:
                    topic, body, cause = publications[0]
                    await flow.context.node.publish(topic, body, cause=cause)
                    publications.popleft()
                    flow.counts.delivered += 1
            except (Exception, asyncio.CancelledError):
                flow.lose(len(publications), "the route was interrupted after it had acknowledged them")
                raise
            finally:
                self._held -= len(records)
            self._is_acknowledging = False
            self._changed.set()
            if 2 * self._held <= flow.window:
                self._has_space.set()


def _group_of(mesh: str, target: str) -> str:
    """Each target of each mesh has its own consumer group, so that two routes from one stream both get all of it."""
    target = target if mesh == "default" else f"{mesh}.{target}"
    name = target.replace(":", ".", 1)
    is_plain = re.fullmatch(r"[\w.-]{1,100}", name, re.ASCII)
    return f"gossamer.{name if is_plain else digest(target.encode())}"


async def _is_set(event: asyncio.Event, timeout_s: float) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
    return event.is_set()


async def _in_time(call: Awaitable[T]) -> T:
    limit = asyncio.timeout(CALL_S)
    try:
        async with limit:
            return await call
    except TimeoutError:
        if not limit.expired():
            raise
        raise AdapterError(f"no answer within {CALL_S:g} s", CHECK_SERVER) from None
