"""The control socket from an event loop: for the page, the MCP gateway on standard input, and the demo."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import closing
from pathlib import Path
from typing import Any

from mesh.control.socket_session import SocketSession


class AsyncClient:
    """Asks the node with this data directory. Each request uses its own connection, and has no time limit."""

    def __init__(self, data: Path) -> None:
        self._data = data

    async def ask(self, do: str, /, **fields: Any) -> Any:
        """The answer to a request. Raises ``ControlError``."""
        with closing(_LoopSession(self._data, timeout=0)) as session:
            channel = await session.request(do, fields)
            return await channel.answer()

    async def stream(self, do: str, /, **fields: Any) -> AsyncGenerator[Any, None]:
        """The items of a stream. Raises ``ControlError``."""
        with closing(_LoopSession(self._data, timeout=0)) as session:
            async for item in await session.request(do, fields):
                yield item


class _LoopSession(SocketSession):
    """Its socket does not block."""

    async def _write(self, raw: bytes) -> None:
        await asyncio.get_running_loop().sock_sendall(self.socket, raw)

    async def _read(self, count: int) -> bytes:
        return await asyncio.get_running_loop().sock_recv(self.socket, count)
