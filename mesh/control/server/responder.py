"""Dispatches control requests inside a node, from clients and the control socket, and checks their callers' rights."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from gossamer.mesh.base.error_values import EXPECTED, to_value
from gossamer.mesh.base.errors import Closed, MeshError
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.control.server import dispatch
from gossamer.mesh.control.session import Channel, Kind, Lost
from gossamer.mesh.core.control_request import ControlExchange, ControlRequest, ControlStream, ControlUpload, NotSo
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.messaging.content.received import enter_key_scope
from gossamer.transport.identity import NodeId

log = escaping_logger("gossamer.clients")


class Responder:
    """Runs each request in a task that ``spawn`` starts. ``running`` has these tasks."""

    def __init__(self, context: Context, spawn: Callable[..., Any]) -> None:
        self._context = context
        self._spawn = spawn
        self.running: dict[asyncio.Task[Any], tuple[Channel, ControlRequest]] = {}

    def start(self, channel: Channel, raw: bytes, client: NodeId | None = None) -> None:
        """Answer the request in ``raw``. Without ``client`` it comes from the control socket."""
        task = self._spawn(self._serve(channel, raw, client), "request of a client")

        def cancel() -> None:
            channel.session.channels.pop(channel.number, None)
            asyncio.get_running_loop().call_soon(task.cancel)  # by then it has begun

        channel.on_cancel = cancel

    async def _serve(self, channel: Channel, raw: bytes, client: NodeId | None) -> None:
        task = asyncio.current_task()
        assert task is not None
        node = self._context.node
        if client is not None:
            enter_key_scope(b"client " + client)  # it may repeat a call through another member
        try:
            request = dispatch.decode(raw, Extension.control_of(node))
            self.running[task] = (channel, request)
            async with authorized(self._context, request, self._caller(request, raw, client)) as check:
                try:
                    answer = await _answer(node, request, channel, check)
                except EXPECTED:
                    check()  # the text of an error may have data too
                    raise
                check()
                channel.end(Kind.END, answer)
        except (*EXPECTED, NotSo, Lost) as error:
            if isinstance(error, Lost | Closed) and client is not None:
                channel.close()  # the client takes another member
            else:
                channel.end(Kind.ERROR, to_value(error))
        except Exception as bug:
            log.exception("a control request failed")
            # Its text stays in the log: it may have data that the caller has no right to.
            channel.end(Kind.ERROR, to_value(MeshError(f"the node failed with {type(bug).__name__}; see its output")))
        finally:
            self.running.pop(task, None)
            if client is None and channel in channel.session.channels.values():
                channel.session.close()  # no answer will come, and a socket has no pings that would show it

    def _caller(self, request: ControlRequest, raw: bytes, client: NodeId | None) -> NodeId | str:
        """Identify the caller. Only the control socket's owner may act for another, since it already has all rights."""
        if client is None:
            return dispatch.Head.of(raw).acting_for or self._context.id
        if not request.for_clients:
            raise NotSo(f"{request.__struct_config__.tag!r} is possible only on the machine of a node; run it there")
        return self._context.rights.principal(client)


@asynccontextmanager
async def authorized(context: Context, request: ControlRequest, who: NodeId | str) -> AsyncIterator[Callable[[], None]]:
    """The block in which ``request`` is answered for ``who``. Raises ``AccessDenied``.

    Call what it yields before each answer, since the right to a private namespace may have ended meanwhile.
    """
    if (guard := context.rights.guard) is None or who == context.id:
        yield lambda: None
        return
    with guard.acting_for(who):
        need = await request.need(context.node)
        guard.require(need, who)
        yield lambda: context.rights.require_still_inside(need.namespace, who)


async def _answer(node: CoreNode, request: ControlRequest, channel: Channel, check: Callable[[], None]) -> Any:
    if isinstance(request, ControlUpload):
        await channel.send(None)  # the client may begin
        return await request.receive(node, channel)
    if isinstance(request, ControlExchange):
        await channel.send(None)
        items = request.answers(node, channel)
    elif isinstance(request, ControlStream):
        items = request.items_in_session(node, channel.session.since_upload_s)
    else:
        return await request.answer(node)
    async for item in items:
        try:
            check()
            await channel.send(item)
        except Exception, asyncio.CancelledError:
            await items.aclose()
            raise
    return None
