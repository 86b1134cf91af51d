"""Routes an MCP ``notifications/cancelled`` that arrives over HTTP to the call that it cancels, on any gateway.

Before protocol 2026-07-28, a client cancels with a second request, which has only the id of the first. All clients use
the same few ids, so each gets a session id. That is only a label: no gateway stores it, and any gateway accepts it. The
SDK's own sessions would tie a client to one process.

A load balancer may send the cancel to another gateway than the call. That gateway passes it on through the mesh.
"""

import asyncio
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager, suppress
from hashlib import sha256
from typing import Any

import msgspec
from mcp_types.version import MODERN_PROTOCOL_VERSIONS

from gossamer.mesh.base.errors import Closed, MeshError, NoHandler
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.extensions.http.request_checks import CALLER, App, Receive, Scope, Send
from gossamer.mesh.integrations.mcp.cancels import CallTable, OpenCall
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import cancel_and_wait, start_later

SESSION = b"mcp-session-id"
VERSION = b"mcp-protocol-version"
REQUEST = "mesh/mcp-cancel"
ARRIVAL_S = 1.0  # a cancel has its own connection and can overtake its call, so it waits this long for it (a guess)
ASK_S = 5.0  # timeout of a request to another member

log = escaping_logger("gossamer.gateway")


class _Params(msgspec.Struct, frozen=True, rename="camel"):
    request_id: int | str | None = None


class _Message(msgspec.Struct, frozen=True):
    method: str = ""
    params: _Params = _Params()


class OpenCalls(Extension):
    """The calls with a session at all MCP gateways of one node."""

    def __init__(self) -> None:
        self._calls = CallTable()
        self._added = asyncio.Event()

    def open(self, context: Context) -> None:
        super().open(context)
        self._added = asyncio.Event()  # the node may have restarted on another loop
        context.serve(REQUEST, self._on_request)

    @contextmanager
    def cancellable(self, scope: Scope, request_id: int | str) -> Iterator[OpenCall]:
        """Run the call of an HTTP request. No cancel can name one without a session."""
        key = _key_of(scope, request_id)
        if key is None:
            yield OpenCall()
            return
        with self._calls.cancellable(key) as call:
            self._added.set()
            yield call

    async def cancel(self, scope: Scope, request_id: int | str) -> None:
        """Cancel a call of this HTTP request's caller and session, at whichever gateway it is open."""
        key = _key_of(scope, request_id)
        if key is None:
            if dict(scope["headers"]).get(VERSION, b"").decode("latin-1") in MODERN_PROTOCOL_VERSIONS:
                return  # these have no sessions: Go's client closes the connection, and sends the cancel as well
            log.warning("an MCP cancel without Mcp-Session-Id is ignored: send that header")
        elif key in self._calls:
            await self._cancel_here(key)
        else:
            with suppress(Closed):  # the node has stopped
                await self._cancel_anywhere(key)

    async def _cancel_anywhere(self, key: str) -> None:
        members = [peer.id for peer in self.context.peers.values() if peer.is_present]
        attempts = [start_later(self._cancel_at(member, key), "pass on an MCP cancel") for member in members]
        trouble = None
        try:
            for attempt in asyncio.as_completed(attempts):
                try:
                    if await attempt:
                        return
                except NoHandler:
                    continue  # that member has no MCP gateway
                except MeshError as failed:
                    trouble = failed
        finally:
            await cancel_and_wait(attempts)
        if trouble is not None:
            log.warning("an MCP cancel did not reach all members, so its call may continue: %s", trouble)

    async def _cancel_at(self, member: NodeId, key: str) -> bool:
        if member == self.context.id:
            return await self._cancel_here(key)
        return bool(await self.context.request(member, REQUEST, key, timeout=ASK_S))

    async def _on_request(self, request: Request[str]) -> bool:
        return await self._cancel_here(request.body)

    async def _cancel_here(self, key: str) -> bool:
        """Return whether this node has the call."""
        await wait_until(lambda: key in self._calls, self._added, ARRIVAL_S)
        is_here = key in self._calls
        self._calls.cancel(key)
        return is_here


class Sessions:
    """ASGI middleware that issues session ids, and acts on the cancels that the SDK accepts and then drops."""

    def __init__(self, app: App, calls: OpenCalls) -> None:
        self._app = app
        self._calls = calls

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        message = _Message()

        async def read() -> MutableMapping[str, Any]:
            nonlocal message
            event = await receive()
            if event["type"] == "http.request":  # ``RequestChecks`` passes the body in one piece
                with suppress(msgspec.DecodeError, UnicodeError, RecursionError):  # the SDK answers invalid ones
                    message = msgspec.json.decode(event["body"], type=_Message)
            return event

        async def write(event: MutableMapping[str, Any]) -> None:
            match message.method, event.get("status"):
                case "initialize", 200:
                    with suppress(Closed):  # a client may connect while the node is not running
                        session = self._calls.context.entropy(16).hex()
                        event["headers"] = [*event["headers"], (SESSION, session.encode())]
                case "notifications/cancelled", 202 if message.params.request_id is not None:
                    # This precedes the response, so that it cannot hit a later call with the same id.
                    await self._calls.cancel(scope, message.params.request_id)
            await send(event)

        await self._app(scope, read, write)


def _key_of(scope: Scope, request_id: int | str) -> str | None:
    """Name a call, if it has a session. All members may see the name, so it is a hash."""
    session = dict(scope["headers"]).get(SESSION)
    if not session:
        return None
    caller = scope[CALLER]
    return sha256(ascii((caller.namespace, caller.name, session, request_id)).encode()).hexdigest()
