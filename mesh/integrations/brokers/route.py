"""``Route``: the handle that ``node.bridge`` returns, to monitor and stop forwarding between a broker and the mesh."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from dataclasses import asdict, replace
from datetime import timedelta
from typing import Any, Self

from gossamer.mesh.base.durations import to_seconds
from gossamer.mesh.base.error_texts import summary
from gossamer.mesh.base.errors import AccessDenied
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.extension import Context
from gossamer.mesh.integrations.brokers.ends import Ends
from gossamer.mesh.integrations.brokers.errors import RouteStopped
from gossamer.mesh.integrations.brokers.events import RouteEnded
from gossamer.mesh.integrations.brokers.flow import Flow, RouteCounts
from gossamer.mesh.integrations.brokers.inbound import Inbound
from gossamer.mesh.integrations.brokers.outbound import FromCalls, FromTopics
from gossamer.mesh.integrations.brokers.table import CHECK_S, RouteTable
from gossamer.transport.tasks import start_later

log = logging.getLogger("gossamer.adapters")


class Route:
    """Forwards messages from its source to its target, until it is stopped or the node stops.

    ``async with node.bridge(…) as route:`` stops it at the end of the block. Awaiting it returns the route itself.
    ``name`` is "SOURCE -> TARGET", without passwords.

    A route reads bodies by these rules:

    - A ``content-type`` header decides the format and the charset. Nothing is decompressed.
    - A function that takes only ``str`` or ``bytes`` gets each body as it is.
    - An only parameter that is a ``dict`` or a model gets a whole JSON object, unless its name is the only field.
    - ``null`` or an empty body is ``None`` for an only parameter that accepts it. An empty body keeps a default.
    - The fields of a Redis entry are converted to the types of their parameters.
    - A JSON number with a fraction is a ``float``, so send a long ``Decimal`` as a string.
    - A body may have 256 KiB for a topic, and 4 MiB for a call.

    In outgoing JSON, bytes become Base64 and infinity ``null``. During an outage, up to 8 MiB of a topic's messages
    wait, and new calls to the route fail at once.

    A batch that fails is halved until the message at fault is found. The header ``gossamer-rejections`` counts the
    rejections of a message. At every 100th the route stops, because its dead letters return to it.

    A message is rejected when four workers have ended during its call, or one more than ``retries`` if that is higher.
    A message may also end the route's own process. Redis and quorum queues count that: with a dead-letter target, it is
    rejected after ten deliveries for a call. ``rejected="source"`` uses the dead-letter exchange of a RabbitMQ queue.

    Internal: ``abandon``.
    """

    def __init__(self, context: Context, ends: Ends, table: RouteTable) -> None:
        kind = Inbound if ends.is_inbound else FromTopics if ends.mesh.kind == "topic" else FromCalls
        self._flow: Flow = kind(context, ends, table)
        self.name = self._flow.name
        self._table = table
        self._grace_s = context.config.grace_s
        self._ended = asyncio.Event()
        self._loops: list[asyncio.Task[None]] = []
        self._watching = context.spawn(self._watch(), "end of a route")

    @property
    def counts(self) -> RouteCounts:
        """How many messages it has delivered, rejected, dropped as loops, and lost."""
        return replace(self._flow.counts)

    @property
    def lag(self) -> int | None:
        """How many messages of its queue or stream were unfinished a few seconds ago. None if that is not known."""
        return self._flow.lag

    @property
    def problem(self) -> str:
        """Why it delivers nothing at the moment, or ""."""
        return str(self._flow.error or self._flow.problem()[0])

    @property
    def is_running(self) -> bool:
        """Whether it has not ended."""
        return not self._ended.is_set()

    async def ready(self, timeout: float | timedelta | None = None) -> None:
        """Return once it has connected to the broker. Raises ``TimeoutError`` and ``RouteStopped``."""
        if not await wait_for_event(self._flow.ready, to_seconds(timeout)):
            raise TimeoutError(f"the route {self.name} is not ready: {self.problem or 'no answer yet'}")
        if not self.is_running:
            raise self._flow.error or RouteStopped(self.name, "it was stopped", "Start it again with node.bridge")

    async def wait(self) -> None:
        """Return when it has ended. Raises ``RouteStopped`` if it could not continue."""
        await self._ended.wait()
        if self._flow.error is not None:
            raise self._flow.error

    async def stop(self, grace: float | timedelta | None = None) -> None:
        """Take no more messages, and give those that are under way ``grace`` seconds (default: ``config.grace_s``)."""
        if grace is not None:
            self._grace_s = to_seconds(grace)
        self._flow.stopping.set()
        await self._ended.wait()

    def abandon(self) -> None:
        """End the route, because the node stops."""
        for each in (*self._loops, self._watching):
            each.cancel()
        self._end()

    def _end(self) -> None:
        self._ended.set()
        self._flow.ready.set()

    async def _run(self, loop: Callable[[], Awaitable[None]]) -> None:
        try:
            await loop()
        except AccessDenied as denied:
            self._flow.fail(f"{denied.caller} may not {denied.action}", denied.remedy)
        except Exception as failed:
            log.exception("the route %s has failed", self.name)
            self._flow.fail(summary(failed), "This is a bug in gossamer; please report it")

    async def _watch(self) -> None:
        flow = self._flow
        self._loops = [start_later(self._run(each), "route") for each in flow.loops()]
        while not flow.stopping.is_set():
            flow.show()
            self._table.count(self.name, flow.lag, asdict(flow.counts))
            if namespace := self._table.lost_namespace:
                flow.fail(f"this node was removed from the namespace {namespace!r}", "Run the route on a node inside")
            await wait_for_event(flow.stopping, CHECK_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(self._grace_s):
                await flow.drain()
        for each in self._loops:
            each.cancel()
        await asyncio.wait(self._loops)
        self._table.count(self.name, flow.lag, asdict(flow.counts), is_last=True)
        self._table.remove(self.name, flow.error)
        await flow.close()
        if flow.error is not None:
            flow.context.emit(RouteEnded(self.name, flow.error.reason, flow.error.remedy))
        self._end()

    def __await__(self) -> Generator[Any, None, Self]:
        yield from ()
        return self

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self.stop()
        if kind is None:
            await self.wait()

    def __repr__(self) -> str:
        return f"<Route {self.name}>"
