"""The WebSocket server of ``--yjs``. It serves Yjs rooms with the same access checks as the live page."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress

from aiohttp import web

from gossamer.crdt.core.root_errors import MeshError
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.http.access import Access
from gossamer.mesh.extensions.http.admission import Refused
from gossamer.mesh.extensions.http.refusal_log import RefusalLog
from gossamer.mesh.extensions.http.server import serving_app
from gossamer.mesh.integrations.yjs.connection import Permit, close_socket
from gossamer.mesh.integrations.yjs.limits import RoomLimits
from gossamer.mesh.integrations.yjs.rights import RoomRights
from gossamer.mesh.integrations.yjs.rooms import SPACE, Rooms
from gossamer.mesh.integrations.yjs.sockets import AiohttpSocket, read_origins
from gossamer.mesh.integrations.yjs.wire import CloseCode

RECHECK_S = 5.0  # how long a connection outlasts its token or grant


class YjsServer:
    """Serves rooms to pages of the sites in ``origins``. Raises ``ValueError`` for an invalid origin."""

    def __init__(self, access: Access, origins: Iterable[str], limits: RoomLimits) -> None:
        self._limits = limits
        self._access = access
        self._origins = read_origins(origins)
        self._refusals = RefusalLog()

    @asynccontextmanager
    async def serving(self, address: str, node: CoreNode) -> AsyncIterator[str]:
        """Serve during the block, and yield the URL. Raises ``OSError`` if it cannot listen."""
        self._rights = RoomRights.of(node)
        self._rooms = Rooms(node, limits=self._limits)
        app = web.Application()
        app.router.add_get("/{room:.*}", self._handle)
        # A handler that is cancelled when its client leaves would drop the edits that it has not read yet.
        async with serving_app(app, address, self._access.tls, cancels_handlers=False) as url:
            try:
                yield url.replace("http", "ws", 1)
            finally:
                with suppress(MeshError):  # a failed write is logged, and the node still has to stop
                    await self._rooms.close()

    async def _handle(self, request: web.Request) -> web.StreamResponse:
        socket = AiohttpSocket(request, self._limits.room_bytes_max)
        try:
            checked = self._as_for_the_page(request)
            permit = await self._permit(checked)
        except Refused as refused:
            self._refusals.add(str(refused))
            if refused.status != 401 or not socket.response.can_prepare(request):
                return web.Response(status=refused.status, text=f"{refused}\n", headers=refused.headers)
            await socket.accept()  # only a close code stops y-websocket from retrying
            await close_socket(socket, CloseCode.FORBIDDEN, "send a known token: params: {token}")
            return socket.response
        await socket.accept()
        recheck = asyncio.create_task(self._close_when_changed(socket, checked, permit))
        try:
            await self._rooms.serve(socket, request.match_info["room"], permit)
        finally:
            recheck.cancel()
        return socket.response

    def _as_for_the_page(self, request: web.Request) -> web.Request:
        """Adapt a request to the page's checks: editors are cross-site, and browsers cannot set WebSocket headers."""
        headers = request.headers.copy()
        origin = headers.pop("Origin", None)
        if origin is not None and origin not in self._origins and origin != f"{request.scheme}://{request.host}":
            raise Refused(403, f"pages of {origin!r:.200} may not open rooms: add yours with --yjs-origin")
        if "token" in request.query:
            headers["Authorization"] = f"Bearer {request.query['token']}"
        checked = {name: headers.get(name, "").encode(errors="replace").decode() for name in ("Host", "Authorization")}
        return request.clone(headers=checked)

    async def _permit(self, request: web.Request) -> Permit:
        async with self._access.admitted(request, "callers") as caller:
            if not self._rights.allows(SPACE, "read", caller):
                raise Refused(403, f"{caller!r} may not read the space {SPACE!r}")
            return Permit(caller, read_only=not self._rights.allows(SPACE, "write", caller))

    async def _close_when_changed(self, socket: AiohttpSocket, request: web.Request, permit: Permit) -> None:
        if not permit.user:
            return  # without a token or certificate, nothing can be withdrawn
        with suppress(Refused):
            while await self._permit(request) == permit:  # noqa: ASYNC110 (a token file reports no change)
                await asyncio.sleep(RECHECK_S)
        await close_socket(socket, CloseCode.TRY_AGAIN, "the rights of this client have changed")
