"""Answers the requests of clients, inside a member."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec

from mesh.base.error_values import EXPECTED, to_value
from mesh.base.errors import Busy, Closed
from mesh.base.loggers import escaping_logger
from mesh.control import requests
from mesh.control.authorization import authorized
from mesh.control.session import QUEUED_BYTES_MAX, Channel, Kind, Lost, Session
from mesh.core.control_request import ControlRequest, ControlStream, ControlUpload, NotSo
from mesh.core.extension import Context, Extension
from mesh.core.metrics import Count, Fill
from mesh.transport.base import Link

CLIENTS_MAX = 512  # half of the usual limit of open files; a further client is sent away, and tries another member
REQUESTS_MAX = 20_000  # of one client at a time, such as waits for tasks; further ones raise ``Busy``
SILENT_S = 60.0  # a client whose event loop is blocked for longer connects again

log = escaping_logger("gossamer.clients")


class ClientServer:
    """The sessions of all clients of one member. While it ``is_leaving``, new requests are sent to other members."""

    def __init__(self, context: Context, refused: Count, is_leaving: Callable[[], bool]) -> None:
        self._context, self._node = context, context.node
        self._sessions: dict[Session, None] = {}
        self._delaying: dict[asyncio.Task[Any], None] = {}  # the requests that a stop waits for
        self._is_leaving = is_leaving
        self._refused = refused

    def fills(self) -> dict[str, Fill]:
        """The clients, and the most requests and unsent bytes of one of them, each with its limit."""
        return {
            "clients": (len(self._sessions), CLIENTS_MAX),
            "client_requests": (max((len(each.channels) for each in self._sessions), default=0), REQUESTS_MAX),
            "client_replies": (max((each.queued_bytes for each in self._sessions), default=0), QUEUED_BYTES_MAX),
        }

    def accept(self, link: Link) -> None:
        """A client has proven the secret."""
        if len(self._sessions) >= CLIENTS_MAX:
            self._refused.add()
            link.close("busy")
            return
        session = Session(link, SILENT_S, self._on_request)
        self._sessions[session] = None
        session.on_close = lambda: self._sessions.pop(session, None)

    def _on_request(self, channel: Channel, raw: bytes) -> None:
        if self._is_leaving() and self._has_successor():
            _end(channel, Kind.LEAVING, None)
        elif len(channel.session.channels) > REQUESTS_MAX:
            _end(channel, Kind.ERROR, to_value(Busy(self._node.id, "a request of this client")))
        else:
            task = self._context.spawn(self._serve(channel, raw), "request of a client")

            def cancel() -> None:
                channel.session.channels.pop(channel.number, None)
                asyncio.get_running_loop().call_soon(task.cancel)  # by then it has begun

            channel.on_cancel = cancel

    def _has_successor(self) -> bool:
        me = self._context.peers[self._context.id]
        others = (each for each in self._context.peers.values() if each is not me and each.version >= me.version)
        return any(each.state == "alive" and each.status != "stopping" for each in others)

    async def _serve(self, channel: Channel, raw: bytes) -> None:
        task = asyncio.current_task()
        assert task is not None
        try:
            request = self._decode(raw)
            if request.delays_stop:
                self._delaying[task] = None
            async with authorized(self._context, request, self._context.principal(channel.session.link.peer)) as check:
                answer = await self._answer(request, channel, check)
                check()
                _end(channel, Kind.END, answer)
        except (Lost, Closed):
            channel.close()
        except (*EXPECTED, NotSo) as error:
            _end(channel, Kind.ERROR, to_value(error))
        except Exception as bug:
            log.exception("a request of a client failed")
            _end(channel, Kind.ERROR, to_value(RuntimeError(f"the member failed with {bug!r:.300}; see its log")))
        finally:
            self._delaying.pop(task, None)

    def _decode(self, raw: bytes) -> ControlRequest:
        try:
            request = requests.decode(raw, Extension.control_of(self._node))
        except (msgspec.MsgspecError, RecursionError, ValueError) as wrong:
            raise ValueError(f"the member {self._node.name!r} cannot read this request: {wrong}") from None
        if not request.for_clients:
            raise NotSo(f"{request.__struct_config__.tag!r} is possible only on the machine of a node")
        return request

    async def _answer(self, request: ControlRequest, channel: Channel, check: Callable[[], None]) -> Any:
        if isinstance(request, ControlUpload):
            await channel.send(None)  # the client may begin
            return await request.receive(self._node, channel)
        if not isinstance(request, ControlStream):
            return await request.answer(self._node)
        items = request.items(self._node)
        async for item in items:
            try:
                check()
                await channel.send(item)
            except (Exception, asyncio.CancelledError):
                await items.aclose()
                raise
        return None

    async def drain(self, grace_s: float) -> None:
        """Let calls finish."""
        if self._delaying:
            await asyncio.wait([*self._delaying], timeout=grace_s)

    def close(self) -> None:
        """End all sessions."""
        for each in [*self._sessions]:
            each.close()


def _end(channel: Channel, kind: Kind, value: Any) -> None:
    channel.session.send(channel.number, kind, value)
    channel.session.channels.pop(channel.number, None)
