"""Consumes broker messages into the mesh. It prefetches within a window, and acknowledges them after delivery."""

import asyncio
import logging
import re
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby, takewhile
from math import inf
from operator import attrgetter

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.error_texts import summary
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.connections.supervisor import CALL_S, CHECK_SERVER
from gossamer.mesh.integrations.brokers.bookmarks import Bookmarks
from gossamer.mesh.integrations.brokers.broker import RECEIVE_S, Broker, Record
from gossamer.mesh.integrations.brokers.delivery import Delivery
from gossamer.mesh.integrations.brokers.ends import Ends
from gossamer.mesh.integrations.brokers.errors import Unusable
from gossamer.mesh.integrations.brokers.flow import Flow
from gossamer.mesh.integrations.brokers.read_ahead import ReadAhead
from gossamer.mesh.integrations.brokers.table import RouteTable
from gossamer.mesh.integrations.brokers.targets import TARGETS, Publication
from gossamer.mesh.integrations.brokers.via import digest
from gossamer.transport.tasks import cancel_and_wait

WINDOW_LEAST = 16  # records that are not acknowledged; beyond the window, the rest waits in the broker
WINDOW_MAX = 20_000
ROUNDS_AHEAD = 4  # the window holds this many rounds of deliveries
LAG_EVERY_S = 5.0
DELIVERIES_MAX = 10  # per record, since its call may crash the route's process; a guess, above chance restarts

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
        self.delivery = Delivery(self, self.target)
        self._bookmarks = Bookmarks(context.within(ends.mesh.namespace))

    def loops(self) -> list[Callable[[], Awaitable[None]]]:
        return [self._join, self._stay_subscribed]

    async def _stay_subscribed(self) -> None:
        previous: Broker | None = None
        while not self.stopping.is_set():
            was_subscribed = False
            with suppress(AdapterError):  # the supervisor has reported it, and pauses before it connects again
                async with self.broker.use(None) as broker:
                    if broker.skips_backlog and previous is not None:  # a route skips once, not at each connection
                        broker.skips_backlog = previous.skips_backlog
                    previous = broker
                    await _in_time(broker.prepare_receiver(self.target.body_bytes_max, self._bookmarks.open))
                    await _in_time(broker.subscribe(self.window, self._group))
                    was_subscribed = True
                    await self._read(broker)
            if was_subscribed and not self.ends.broker.is_durable:
                self.lose(0, "the connection to the broker is interrupted, and what is sent meanwhile is missed")

    async def _join(self) -> None:
        await (self.context.wait_for("first member") if self.ends.broker.is_durable else self.enter())
        self.joined.set()

    async def _read(self, broker: Broker) -> None:
        self.ready.set()
        self._session = _Session(self, broker)
        try:
            await self._session.run()
        except MemoryError:
            remedy = "Give the process more memory, lower read_ahead= in the URL, or remove the largest message"
            raise AdapterError("this process has too little memory for the next messages", remedy) from None
        finally:
            self._session = None
            self.waiting_for = ""
            if not self.stopping.is_set():
                self.lag = None

    async def drain(self) -> None:
        if self._session is not None:
            await self._session.drain()


@dataclass(slots=True)
class _Job:
    """Records of one partition that are delivered together. ``parts`` is a stack of what is left of them.

    Each of ``publications`` comes with a record of its part, and is made once that record is acknowledged.
    """

    parts: list[list[Record]]
    finished: list[Record] = field(default_factory=list)
    publications: list[tuple[Record, Publication]] = field(default_factory=list)


@dataclass(slots=True)
class _Partition:
    """The state of one broker partition. ``jobs`` are the unacknowledged ones, the oldest first."""

    waiting: list[Record] = field(default_factory=list)
    jobs: deque[_Job] = field(default_factory=deque)
    running: int = 0

    def unfinished(self) -> list[Record]:
        return [*(record for job in self.jobs for part in job.parts for record in part), *self.waiting]


class _Session:
    """The records of one connection. The broker redelivers those that are unacknowledged when it ends."""

    def __init__(self, flow: Inbound, broker: Broker) -> None:
        self._flow = flow
        self._broker = broker
        self._end = flow.ends.mesh
        self._partitions: dict[int | str, _Partition] = {}
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._held = ReadAhead(flow.window, broker.read_ahead_bytes, max(WINDOW_LEAST, self._end.batch))
        self._running = self._lost = 0
        self._absent_since: float | None = None  # of the target, while records are left in the broker for that
        self._rejects_at_source = flow.ends.rejects_at_source and broker.can_reject
        self._deliveries_max = self._choose_deliveries_max()
        self._failure: Exception | None = None  # of the driver, in a job
        self._finished: list[Record] = []  # may be acknowledged, in this order
        self._publications: list[tuple[Record, Publication]] = []
        self._is_acknowledging = self._is_over = False
        self._has_finished = asyncio.Event()
        self._has_space = asyncio.Event()
        self._changed = asyncio.Event()

    def _choose_deliveries_max(self) -> float:
        """Return the delivery count above which a record is dead-lettered. Without such a target, it is retried."""
        if self._flow.ends.rejected is None and not self._rejects_at_source:
            return inf
        own_limit = max(DELIVERIES_MAX, self._end.retries + 1) if self._end.kind == "call" else inf
        return min(own_limit, self._broker.returns_max or inf)

    async def run(self) -> None:
        """Receive and deliver records. The driver's errors propagate."""
        loops = [asyncio.create_task(each) for each in (self._receive(), self._acknowledge(), self._measure_lag())]
        try:
            done, _ = await asyncio.wait(loops, return_when=asyncio.FIRST_COMPLETED)
            next(each for each in loops if each in done).result()
        except Exception, asyncio.CancelledError:  # not when it is collected, after its loop was closed
            self._is_over = True
            self._changed.set()
            await cancel_and_wait((*loops, *self._tasks))
            self._count_lost_at_end()
            raise

    def _count_lost_at_end(self) -> None:
        flow = self._flow
        broker = self._broker
        if broker.is_durable:
            self._count_dropped()
        elif self._held.count:
            flow.lose(self._held.count, "the connection to the broker has ended before the messages were delivered")
        if broker.returns_max is not None:
            unfinished = (record for partition in self._partitions.values() for record in partition.unfinished())
            if count := sum(record.deliveries == broker.returns_max + 1 for record in unfinished):
                reason = f"the broker drops or dead-letters messages after {broker.returns_max} returns"
                flow.lose(count, reason)

    def _count_dropped(self) -> None:
        if self._broker.lost > self._lost:
            self._flow.lose(
                self._broker.lost - self._lost, "the broker has dropped the messages before the route had read them"
            )
            self._lost = self._broker.lost

    async def drain(self) -> None:
        while not self._is_over and (self._running or self._finished or self._is_acknowledging):
            self._changed.clear()
            await self._changed.wait()

    async def _receive(self) -> None:
        flow = self._flow
        while True:
            if not self._is_open() or not self._held.is_low:
                self._has_space.clear()
                await wait_for_event(self._has_space if flow.joined.is_set() else flow.joined, RECEIVE_S)
            if self._failure is not None:
                raise self._failure
            await self._take(self._held.limit if self._is_open() else 0)
            await asyncio.sleep(0)  # a driver with records at hand may never have to wait

    async def _measure_lag(self) -> None:
        while True:
            self._flow.lag = await _in_time(self._broker.measure_lag())
            await asyncio.sleep(LAG_EVERY_S)

    async def _take(self, limit: int) -> None:
        flow = self._flow
        broker = self._broker
        records = await _in_time(broker.receive(limit))
        flow.broker.succeeded()
        if broker.is_durable or (flow.joined.is_set() and flow.is_first()):
            self._count_dropped()
            self._add(records)
        elif flow.joined.is_set():
            self._lost = broker.lost

    def _is_open(self) -> bool:
        return self._flow.joined.is_set() and not self._flow.stopping.is_set() and not self._waits_for_target()

    def _waits_for_target(self) -> bool:
        """Whether to leave records in a broker that limits redeliveries, which each restart or timeout would use up."""
        flow = self._flow
        try:
            flow.target.check_present()  # with any broker, so that the target sees an agent before that restarts
        except MeshError as absent:
            if self._broker.returns_max is None:
                return False
            if self._absent_since is None:
                self._absent_since = flow.context.clock()
            if flow.lag != 0:
                flow.delivery.report_wait(self._absent_since, str(absent))
            return True
        if self._absent_since is not None:
            self._absent_since = None
            flow.set_waiting("")
        return False

    def _release(self, records: Sequence[Record]) -> None:
        self._held.remove(records)
        if self._held.is_low:
            self._has_space.set()

    def _add(self, records: Sequence[Record]) -> None:
        self._held.add(records)
        touched: dict[int | str, _Partition] = {}
        for name, some in groupby(records, attrgetter("partition")):
            touched[name] = self._partitions.setdefault(name, _Partition())
            touched[name].waiting += some
        for name in touched:
            self._advance(name)

    def _advance(self, name: int | str) -> None:
        """Pass on what has finished without a gap before it, and start the next jobs."""
        partition = self._partitions[name]
        end = self._end
        while partition.jobs:
            job = partition.jobs[0]
            self._finished += job.finished
            self._publications += job.publications
            job.finished = []
            job.publications = []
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
        except MemoryError:
            self._flow.fail("this process has too little memory for a message", "Add memory, or remove the message")
        except Exception as failed:
            log.exception("the route %s has failed", self._flow.name)
            self._flow.fail(summary(failed), "This is a bug in gossamer; please report it")
        self._partitions[name].running -= 1
        self._running -= 1
        self._advance(name)
        self._changed.set()

    async def _deliver_part(self, job: _Job) -> bool:
        """Deliver, split, reject or drop the next part of a job. False: the route stops, or the connection ends."""
        flow = self._flow
        part = job.parts[-1]
        is_assigned = self._broker.is_still_assigned
        if not is_assigned(part[0]):
            # The next receiver of the partition gets them again, and may be far ahead already.
            stale = [*takewhile(lambda record: not is_assigned(record), part)]
            job.parts[-1:] = [part[len(stale) :]] if len(stale) < len(part) else []
            self._release(stale)
            return True
        fresh = [each for each in part if not (each.headers and flow.target.is_loop(each))]
        if self._end.kind == "task" and not part[0].id:  # so that the route's own retries give one task
            part[0].id = f"{flow.context.rng('bridges').getrandbits(128):032x}"
        try:
            self._check_deliverable(fresh)
            publications = await flow.delivery.deliver(fresh, is_assigned) if fresh else ()
            if publications is None:
                return not flow.stopping.is_set()
        except Unusable as wrong:
            if len(part) > 1:  # the halves show which of them is at fault
                job.parts[-1:] = part[len(part) // 2 :], part[: len(part) // 2]
                return not flow.stopping.is_set()
            if self._rejects_at_source:
                return await self._reject_at_source(job, str(wrong))
            if not await flow.reject(part[0], str(wrong)):
                return False
        else:
            flow.counts.looped += len(part) - len(fresh)
            flow.counts.delivered += len(fresh) - len(publications)
            job.publications += ((part[0], publication) for publication in publications)
        job.finished += job.parts.pop()
        return True

    def _check_deliverable(self, records: Sequence[Record]) -> None:
        """Raise ``Unusable`` if the broker reports a record as too large, or as delivered too often."""
        for record in records:
            if record.omitted_bytes:
                raise Unusable(f"the body of {record.omitted_bytes:,} bytes is too large, and was left in the source")
            if record.deliveries > self._deliveries_max:
                raise Unusable(
                    f"the message was delivered {record.deliveries - 1} times, but the route always stopped early"
                )

    async def _reject_at_source(self, job: _Job, reason: str) -> bool:
        (record,) = job.parts[-1]
        try:
            await _in_time(self._broker.reject_record(record))
        except Exception as failed:  # noqa: BLE001 - ``_receive`` raises it
            self._failure = failed
            return False
        self._flow.count_rejection(record, reason)
        self._release(job.parts.pop())
        return True

    async def _acknowledge(self) -> None:
        flow = self._flow
        while True:
            await self._has_finished.wait()
            self._has_finished.clear()
            records = self._finished
            self._finished = []
            self._is_acknowledging = True
            pending = self._publications
            self._publications = []
            publications = deque[Publication]()
            if pending:
                # A record whose acknowledgement fails comes again, and would be published twice.
                confirmed = {*map(id, await _in_time(self._broker.acknowledge_confirmed(records)))}
                publications.extend(publication for record, publication in pending if id(record) in confirmed)
            else:
                await _in_time(self._broker.acknowledge(records))
            try:
                while publications:
                    topic, body, cause = publications[0]
                    await flow.context.node.publish(topic, body, cause=cause)
                    publications.popleft()
                    flow.counts.delivered += 1
            except Exception, asyncio.CancelledError:
                flow.lose(len(publications), "the route was interrupted after it had acknowledged the messages")
                raise
            finally:
                self._release(records)
            self._is_acknowledging = False
            self._changed.set()


def _group_of(mesh: str, target: str) -> str:
    """Name the consumer group. Each target of each mesh has its own, so each route from a stream gets all of it."""
    target = target if mesh == "default" else f"{mesh}.{target}"
    name = target.replace(":", ".", 1)
    is_plain = re.fullmatch(r"[\w.-]{1,100}", name, re.ASCII)
    return f"gossamer.{name if is_plain else digest(target.encode())}"


async def _in_time[T](call: Awaitable[T]) -> T:
    limit = asyncio.timeout(CALL_S)
    try:
        async with limit:
            return await call
    except TimeoutError:
        if not limit.expired():
            raise
        raise AdapterError(f"no answer within {CALL_S:g} s", CHECK_SERVER) from None
