"""The extension that lets clients use a node."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from gossamer.mesh.control.turns.space_turns import Turns
from gossamer.mesh.core.extension import PROTOCOL_VERSION, RELEASE, Context, Extension
from gossamer.mesh.core.member_health import Lags
from gossamer.mesh.core.metrics import EMPTY, Fill, Unit
from gossamer.transport.base import Link

if TYPE_CHECKING:
    import asyncio

    from gossamer.mesh.control.server.client_server import ClientServer
    from gossamer.mesh.control.server.log_positions import LogPositions

QUEUES: dict[str, tuple[Unit, str]] = {
    "clients": ("items", "Connected clients. At the limit a client has to use another member."),
    "client_requests": ("items", "Open requests of one client. At the limit further ones raise `Busy`."),
    "client_replies": ("bytes", "Replies that one client has not read. At the limit its connection is closed."),
}


class AgentListing(Protocol):
    """The list of agents that clients watch, which the agents extension supplies."""

    def by_key(self) -> Mapping[str, Any]:
        """Return the agents that the caller may see, as dataclasses whose field ``node`` is a ``Member``."""

    def watch(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call ``callback`` when the agents change. Returns a function that unsubscribes."""


class ClientsExtension(Extension):
    """Creates the server when the first client connects."""

    protocol_version = PROTOCOL_VERSION  # members report both to their clients
    release = RELEASE

    def __init__(self) -> None:
        self._server: ClientServer | None = None
        self._is_leaving = False
        self.is_attached = False  # a client with ``node=`` has connected since the start
        self.has_taken_over = False  # such a client has used the previous node of this data directory until it ended
        self.agents: AgentListing | None = None
        self.lags: Lags
        self.turns: Turns
        self.log_positions: LogPositions  # only in a mesh with invitations

    def open(self, context: Context) -> None:
        super().open(context)
        self._is_leaving = False
        self.is_attached = False
        self.has_taken_over = False
        self.lags = Lags(context)
        self.turns = Turns(context._env, context.node._data)
        context.accept_clients(self._accept)
        if context.rights.trust is not None:
            from gossamer.mesh.control.server.log_positions import LogPositions

            self.log_positions = LogPositions(context)
        metrics = context.metrics
        metrics.gauge("clients", "Clients that are connected to this node.", lambda: self._fill("clients")[0])
        self._refused = metrics.counter("clients_refused_total", "Clients beyond the limit of this node.")
        for name, (unit, description) in QUEUES.items():
            metrics.queue(name, unit, description, partial(self._fill, name))

    def _fill(self, queue: str) -> Fill:
        return self._server.fills()[queue] if self._server else EMPTY

    def _accept(self, link: Link) -> None:
        if self._context is None:
            link.close("left")
            return
        if self._server is None:
            from gossamer.mesh.control.server.client_server import ClientServer

            self._server = ClientServer(self._context, self._refused, lambda: self._is_leaving)
        self._server.accept(link)

    def extend_session(self, key: bytes, writer: asyncio.StreamWriter) -> bool:
        """Take over a connection to the control socket, if it belongs to a client. See ``ClientServer.extend``."""
        return self._server is not None and self._server.extend(key, writer)

    async def drain(self, grace_s: float) -> None:
        self._is_leaving = True
        if self._server is not None:
            await self._server.drain(grace_s)

    def close(self) -> None:
        server = self._server
        self._server = None
        if server is not None:
            server.close()
        super().close()
