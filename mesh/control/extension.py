"""The extension that lets clients use a node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from mesh.core.extension import Context, Extension
from mesh.transport.base import Link

if TYPE_CHECKING:
    from mesh.control.client_server import ClientServer


class ClientsExtension(Extension):
    """Creates the server when the first client connects."""

    def __init__(self) -> None:
        self._server: ClientServer | None = None

    def open(self, context: Context) -> None:
        super().open(context)
        context.accept_clients(self._accept)

    def _accept(self, link: Link) -> None:
        if self._context is None:
            link.close("left")
            return
        if self._server is None:
            from mesh.control.client_server import ClientServer

            self._server = ClientServer(self._context)
        self._server.accept(link)

    async def drain(self, grace_s: float) -> None:
        if self._server is not None:
            await self._server.drain(grace_s)

    def close(self) -> None:
        server, self._server = self._server, None
        if server is not None:
            server.close()
        super().close()
