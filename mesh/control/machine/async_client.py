"""An asyncio client of the control socket, for the dashboard, the stdio MCP gateway and the demo."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import closing
from pathlib import Path
from typing import Any

from gossamer.mesh.control.machine.socket_session import SocketSession


class AsyncClient:
    """Sends requests to the node with this data directory. Each uses its own connection, and has no timeout."""

    def __init__(self, data: Path) -> None:
        self._data = data

    async def ask(self, do: str, /, **fields: Any) -> Any:
        """The answer to a request. Raises ``ControlError``."""
        with closing(_LoopSession(self._data, timeout=0)) as session:
            channel = await session.request(do, fields)
            return await channel.answer()

    async def stream(self, do: str, /, **fields: Any) -> AsyncGenerator[Any]:
        """The items of a stream. Raises ``ControlError``."""
        with closing(_LoopSession(self._data, timeout=0)) as session:
            async for item in await session.request(do, fields):
                yield item


class _LoopSession(SocketSession):
    """A ``SocketSession`` on a non-blocking socket, for use in an event loop."""

    async def _write(self, raw: bytes) -> None:
        await asyncio.get_running_loop().sock_sendall(self.socket, raw)

    async def _read(self, count: int) -> bytes:
        return await asyncio.get_running_loop().sock_recv(self.socket, count)
