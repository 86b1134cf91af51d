"""Serves a ``local_socket`` on the event loop. It is a separate module so that clients need not import asyncio."""

import asyncio
import hmac
import socket
import sys
from collections.abc import Awaitable, Callable

from gossamer.transport.system.network import keep_accepting

TOKEN_S = 30.0  # a client sends its token at once, but this loop may be blocked

Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


async def serve_locally(listening: socket.socket, token: bytes, handle: Handler, backlog: int) -> asyncio.Server:
    """Call ``handle`` for each connection of the socket's owner."""
    if sys.platform == "win32":
        keep_accepting(listening)
        return await asyncio.start_server(_TokenCheck(token, handle, backlog).admit, sock=listening, backlog=backlog)
    else:
        return await asyncio.start_unix_server(handle, sock=listening, backlog=backlog)


class _TokenCheck:
    """Checks clients' tokens. Beyond ``waiting_max`` idle ones the oldest is closed, so none locks the owner out."""

    def __init__(self, token: bytes, handle: Handler, waiting_max: int) -> None:
        self._token = token
        self._handle = handle
        self._waiting_max = waiting_max
        self._waiting: dict[asyncio.StreamWriter, None] = {}

    async def admit(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(self._waiting) >= self._waiting_max:
            oldest = next(iter(self._waiting))
            del self._waiting[oldest]
            oldest.close()
        self._waiting[writer] = None
        try:
            async with asyncio.timeout(TOKEN_S):
                given = await reader.readexactly(len(self._token))
        except OSError, asyncio.IncompleteReadError, asyncio.CancelledError:  # asyncio would log a cancellation
            given = b""
        self._waiting.pop(writer, None)
        if hmac.compare_digest(given, self._token):
            await self._handle(reader, writer)
        else:
            writer.close()
