"""The member's side of ``Client`` connections: it accepts sessions, limits them, and drains them at shutdown."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from gossamer.mesh.base.error_values import to_value
from gossamer.mesh.base.errors import Busy
from gossamer.mesh.control.link_session import QUEUED_BYTES_MAX, LinkSession
from gossamer.mesh.control.server.attach import Attach
from gossamer.mesh.control.server.dispatch import Head, decode_as
from gossamer.mesh.control.server.pooled_session import PooledServerSession
from gossamer.mesh.control.server.responder import Responder
from gossamer.mesh.control.session import Channel, Kind, Session
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.metrics import Count, Fill
from gossamer.transport.base import Link
from gossamer.transport.identity import NodeId

CLIENTS_MAX = 512  # half of the usual limit of open files; a further client is sent away, and tries another member
POOLED_MAX = 256  # connections to the control socket, of all clients; beyond it, their callers use their sessions
REQUESTS_MAX = 20_000  # concurrent requests per client, such as waits for tasks; further ones raise ``Busy``
SILENT_S = 60.0  # a client whose event loop is blocked for longer connects again


class ClientServer:
    """The sessions of all clients of one member. While it ``is_leaving``, new requests are sent to other members."""

    def __init__(self, context: Context, refused: Count, is_leaving: Callable[[], bool]) -> None:
        self._context = context
        self._sessions: dict[LinkSession, None] = {}
        self._attached: dict[Session, Attach] = {}  # their clients cannot use another member
        self._pooled: dict[PooledServerSession, Session] = {}  # each with the attached session that it extends
        self._responder = Responder(context, context.spawn)
        self._is_leaving = is_leaving
        self._refused = refused

    def fills(self) -> dict[str, Fill]:
        """Return the usage and limit of clients, and of the requests and unsent bytes of the busiest client."""
        return {
            "clients": (len(self._sessions), CLIENTS_MAX),
            "client_requests": (max((len(each.channels) for each in self._sessions), default=0), REQUESTS_MAX),
            "client_replies": (max((each.queued_bytes for each in self._sessions), default=0), QUEUED_BYTES_MAX),
        }

    def accept(self, link: Link) -> None:
        """Open a session for a client that has authenticated."""
        if len(self._sessions) >= CLIENTS_MAX:
            self._refused.add()
            link.close("busy")
            return
        session = LinkSession(link, SILENT_S, partial(self._on_request, link.peer), on_close=self._on_close)
        self._sessions[session] = None

    def extend(self, key: bytes, writer: asyncio.StreamWriter) -> bool:
        """Serve a connection to the control socket as a part of the session with ``key``. Returns whether it does."""
        session = next((session for session, attach in self._attached.items() if attach.key == key), None)
        if not isinstance(session, LinkSession) or len(self._pooled) >= POOLED_MAX:
            return False
        pooled = PooledServerSession(writer, partial(self._start, session.link.peer), on_close=self._pooled.pop)
        self._pooled[pooled] = session
        return True

    def _on_close(self, session: LinkSession) -> None:
        del self._sessions[session]
        self._attached.pop(session, None)
        for pooled in [pooled for pooled, extended in self._pooled.items() if extended is session]:
            pooled.close()

    def _on_request(self, client: NodeId, channel: Channel, raw: bytes) -> None:
        if channel.number == 1 and (attach := _attach_in(raw)) is not None:
            self._attached[channel.session] = attach
        if self._is_leaving() and channel.session not in self._attached and self._has_successor():
            channel.end(Kind.LEAVING, None)
        else:
            self._start(client, channel, raw)

    def _start(self, client: NodeId, channel: Channel, raw: bytes) -> None:
        if len(channel.session.channels) > REQUESTS_MAX:
            channel.end(Kind.ERROR, to_value(Busy(self._context.id, "a request of this client")))
        else:
            self._responder.start(channel, raw, client)

    def _has_successor(self) -> bool:
        me = self._context.peers[self._context.id]
        others = (each for each in self._context.peers.values() if each is not me)
        return any(each.state == "alive" and each.status != "stopping" for each in others)

    async def drain(self, grace_s: float) -> None:
        """Let the open requests finish before the node stops."""
        delaying = [task for task, (_, request) in self._responder.running.items() if request.delays_stop]
        if delaying:
            await asyncio.wait(delaying, timeout=grace_s)

    def close(self) -> None:
        for each in [*self._sessions]:
            each.close()


def _attach_in(raw: bytes) -> Attach | None:
    with suppress(ValueError):  # the responder reports it
        if Head.of(raw).do == Attach.__struct_config__.tag:
            return decode_as(raw, Attach)
    return None
