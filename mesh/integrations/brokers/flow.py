"""The base of inbound and outbound broker routes: counters, events, dead letters, and the choice of the active node."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.connections.extension import AdaptersExtension
from gossamer.mesh.extensions.connections.supervisor import Supervisor
from gossamer.mesh.integrations.brokers.bodies import as_bytes, fields_header
from gossamer.mesh.integrations.brokers.broker import ERROR, Broker, Record, RecordsRefused
from gossamer.mesh.integrations.brokers.ends import BrokerEnd, Ends
from gossamer.mesh.integrations.brokers.errors import BrokerFull, RouteStopped
from gossamer.mesh.integrations.brokers.events import RouteLost, RouteRejected, RouteResumed, RouteWaiting
from gossamer.mesh.integrations.brokers.table import RouteTable
from gossamer.mesh.protocol.facts import Fact

REASON_CHARS_MAX = 500
REPORT_EVERY_S = 1.0  # at most one event of a kind in this time; the counts have all
FIRST_VALID_S = 0.05  # how long an answer of the table is used
REJECTIONS = "gossamer-rejections"  # a header: how often the message has become a dead letter
REJECTIONS_MAX = 100  # a route stops at each multiple, so it can start again with that message still in its source
ADD_REJECTED = "Give the route a dead-letter target: --rejected URL, or rejected=URL in node.bridge"


@dataclass(slots=True)
class RouteCounts:
    """The messages of one route on this node.

    - ``delivered``: the target has them. One that the broker delivers again counts again.
    - ``rejected``: they could not be used, and went to the dead-letter target if the route has one.
    - ``looped``: they were dropped, because they had come from the target.
    - ``lost``: a topic or channel was faster than the route, the broker has dropped them unfinished, or a dead letter
      was refused.
    """

    delivered: int = 0
    rejected: int = 0
    looped: int = 0
    lost: int = 0


class Flow(ABC):
    """The work of one route. ``stopping`` is set to end it; after ``fail`` there is an ``error`` too."""

    def __init__(self, context: Context, ends: Ends, table: RouteTable) -> None:
        self.context = context
        self.ends = ends
        self.name = str(ends)
        self._table = table
        self.counts = RouteCounts()
        self.ready = asyncio.Event()
        self.stopping = asyncio.Event()
        self.error: RouteStopped | None = None
        self.waiting_for = ""
        self.lag: int | None = None  # as ``Route.lag``
        self.broker = self._supervise(ends.broker)
        self._dead_letters = self._supervise(ends.rejected) if ends.rejected else None
        self._rejecting = asyncio.Lock()
        self._reported_at: dict[str, float] = {}
        self._is_first: bool | None = None
        self._first_until = -inf
        self._shown: tuple[bool, str] | None = None

    @abstractmethod
    def loops(self) -> list[Callable[[], Awaitable[None]]]:
        """Return the forwarding loops. The route runs each in a task, and cancels them after ``drain``."""

    @abstractmethod
    async def drain(self) -> None:
        """Wait until the messages in flight have arrived. ``stopping`` is already set."""

    async def close(self) -> None:
        await asyncio.gather(*(each.aclose() for each in (self.broker, self._dead_letters) if each))

    def fail(self, reason: str, remedy: str) -> None:
        self.error = self.error or RouteStopped(self.name, _line(reason), remedy)
        self.stopping.set()

    def _supervise(self, end: BrokerEnd) -> Supervisor[Broker]:
        return AdaptersExtension.of(self.context.node).supervise("broker", end.url, end.create)

    # -- one node of several -----------------------------------------------------------------------------------------

    async def enter(self) -> None:
        """Become a candidate for the route's active node, for a source that delivers each message to all nodes."""
        await self._table.enter(self.name)

    def is_first(self) -> bool:
        """Whether this node is the active one, which forwards the messages of such a source."""
        if (now := self.context.clock()) >= self._first_until:
            was = self._is_first
            self._is_first = self._table.is_first(self.name)
            self._first_until = now + FIRST_VALID_S
            if self._is_first and was is False:
                self.context.emit(RouteResumed(self.name))
        return bool(self._is_first)

    # -- reports -----------------------------------------------------------------------------------------------------

    def set_waiting(self, reason: str) -> None:
        """Record why the mesh accepts no messages, or "" when it accepts them again."""
        was = self.waiting_for
        self.waiting_for = _line(reason)
        if bool(was) != bool(reason):
            self.context.emit(RouteWaiting(self.name, self.waiting_for) if reason else RouteResumed(self.name))

    def problem(self) -> tuple[str, str]:
        """What holds the route up, and the remedy. Both may be empty."""
        for each in (self.broker, self._dead_letters):
            if each is not None and each.error is not None:
                return f"{each.url}: {each.error.reason}", each.error.remedy
        return self.waiting_for, ""

    def show(self) -> None:
        """Publish the route's problem to the other members. A reason that keeps changing is written once."""
        problem, remedy = self.problem()
        if (shown := (bool(problem), remedy)) != self._shown:
            self._shown = shown
            self._table.update(self.name, problem=problem, remedy=remedy)

    def lose(self, count: int, reason: str) -> None:
        self.counts.lost += count
        self._report(RouteLost(self.name, reason, self.counts.lost))

    def _report(self, event: Fact) -> None:
        if (now := self.context.clock()) - self._reported_at.get(event.name, -inf) >= REPORT_EVERY_S:
            self._reported_at[event.name] = now
            self.context.emit(event)

    # -- dead letters ------------------------------------------------------------------------------------------------

    async def reject(self, record: Record, reason: str) -> bool:
        """Send a dead letter. If the message would be lost although its source keeps it, the route stops instead, and
        this returns False."""
        reason = _line(reason)
        trouble = "the route has no dead-letter target"
        if self._dead_letters is not None:
            headers = {**record.headers, ERROR: reason, "gossamer-route": self.name}
            before = record.headers.get(REJECTIONS, "")[:9]
            rejections = int(before) + 1 if before.isdecimal() else 1
            headers |= {REJECTIONS: str(rejections), **fields_header(record.body)}
            letter = Record(as_bytes(record.body), record.id, subject=record.subject, key=record.key, headers=headers)
            letter.raw_headers = record.raw_headers
            async with self._rejecting:
                while not (answers := await send(self._dead_letters, [letter])):
                    pass
            trouble = f"the dead-letter target refuses it: {answers[0]}" if answers[0] else ""
            if rejections % REJECTIONS_MAX == 0:
                self.fail(
                    f"dead letters loop back: one message was rejected {rejections} times ({reason:.300})",
                    "Name a dead-letter target that does not lead to the source of the route",
                )
        if trouble and self.ends.is_inbound and self.ends.broker.is_durable:
            remedy = ADD_REJECTED if self._dead_letters is None else "Correct that, or name another target"
            self.fail(
                f"the message {record.id or 'without an id'} cannot be used ({reason:.300}), and {trouble}", remedy
            )
            return False
        if trouble and self._dead_letters is not None:
            self.lose(1, _line(f"a message was rejected, and {trouble}"))
        self.count_rejection(record, reason)
        return True

    def count_rejection(self, record: Record, reason: str) -> None:
        self.counts.rejected += 1
        self._report(RouteRejected(self.name, record.id, _line(reason), self.counts.rejected))


async def send(supervisor: Supervisor[Broker], records: Sequence[Record]) -> Mapping[int, str] | None:
    """One attempt. Returns the broker's final answers by index: why it has refused a record, or "" if it has confirmed
    it. None if the attempt failed without any."""
    answers: dict[int, str] = {}
    with suppress(AdapterError):
        async with supervisor.use() as broker:
            try:
                if records:
                    await broker.send(records)
            except RecordsRefused as some:
                answers = {at: supervisor.url.hide(reason or "refused") for at, reason in some.reasons.items()}
            except BrokerFull as full:
                answers = dict.fromkeys(full.confirmed, "")
                raise  # so that the supervisor reports it, and pauses
        return dict.fromkeys(range(len(records)), "") | answers
    return answers or None


def _line(text: str) -> str:
    """Text from a handler or a message, as one line that fits into a header."""
    return "".join(each if each.isprintable() else " " for each in text[:REASON_CHARS_MAX])
