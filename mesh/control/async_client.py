"""Sends requests to the control socket of a node from an event loop. ``connection`` describes the protocol."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator
from contextlib import aclosing
from pathlib import Path
from typing import Any

from mesh.base.version import own_version
from mesh.control import data_directories
from mesh.control.connection import ANSWER_BYTES_MAX, LENGTH, REQUEST_BYTES_MAX, pack, result, unknown_to_node, unpack
from mesh.control.errors import ConnectionLost, NoNode, Unanswered, UnknownRequest


class AsyncClient:
    """Asks the node with this data directory. Each request uses its own connection, and has no time limit."""

    def __init__(self, data: Path) -> None:
        self._data = data

    async def ask(self, do: str, /, **fields: Any) -> Any:
        """The answer to a request. Raises ``ControlError``."""
        async with aclosing(self._answers(do, fields)) as answers:
            return result(await anext(answers))

    async def stream(self, do: str, /, **fields: Any) -> AsyncGenerator[Any, None]:
        """The items of a stream. Raises ``ControlError``."""
        async with aclosing(self._answers(do, fields)) as answers:
            async for message in answers:
                match message:
                    case {"started": _}:
                        pass
                    case {"item": item}:
                        yield item
                    case {"end": _}:
                        return
                    case other:
                        result(other)

    async def _answers(self, do: str, fields: dict[str, Any]) -> AsyncGenerator[Any, None]:
        try:
            reader, writer = await asyncio.open_unix_connection(os.fspath(data_directories.socket_of(self._data)))
        except OSError:
            raise NoNode(f"no node runs with the data directory {self._data}", "start one: gossamer up") from None
        try:
            writer.write(pack({"do": do, **fields}, REQUEST_BYTES_MAX))
            while True:
                size = LENGTH.unpack(await reader.readexactly(LENGTH.size))[0]
                if size > ANSWER_BYTES_MAX:
                    raise Unanswered("the node's answer is too large", "is it of another version?")
                answer = unpack(await reader.readexactly(size))
                if do != "status" and (what := unknown_to_node(answer)):
                    raise UnknownRequest(what, (await self.ask("status")).get("version"), own_version())
                yield answer
        except (asyncio.IncompleteReadError, ConnectionError):
            raise ConnectionLost("the node went away while it was asked", "start it again: gossamer up") from None
        finally:
            writer.close()
