"""Calls agents through the control socket of a running node, for gateways in another process."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec

from mesh.agents.directory import SPACE
from mesh.agents.records import Capability
from mesh.cli.task_details import open_questions
from mesh.control import data_directories
from mesh.control.connection import ANSWER_BYTES_MAX, LENGTH, REQUEST_BYTES_MAX, pack, result, unknown_to_node, unpack
from mesh.control.errors import ControlError, NoNode, Unanswered, UnknownRequest
from mesh.control.version import own_version
from mesh.gateway.base.mesh_access import CALL_S, Described, Event, Offer, offers_of


class ControlAccess:
    """Implements ``MeshAccess`` over the control socket. Each request uses its own connection."""

    def __init__(self, data: Path, namespace: str = "default") -> None:
        self._data, self._namespace = data, namespace

    async def offers(self) -> dict[str, Offer]:
        found = await self._ask("agents", namespace=self._namespace)
        agents = [each for each in found if not each["stale"] and each["state"] == "active"]
        return offers_of(_described(agents, "tasks"), is_task=True) | offers_of(_described(agents, "capabilities"))

    async def call(self, name: str, arguments: Any) -> Any:
        return await self._ask("call", capability=name, arguments=arguments, namespace=self._namespace, timeout=CALL_S)

    def stream(self, name: str, arguments: Any) -> AsyncGenerator[Any, None]:
        return self._stream("call-stream", capability=name, arguments=arguments, namespace=self._namespace)

    async def submit(self, name: str, arguments: Any) -> str:
        return str((await self._ask("task-submit", name=name, arguments=arguments, namespace=self._namespace))["id"])

    async def events(self, id: str, after: int = 0) -> AsyncGenerator[Event, None]:
        async with aclosing(self._stream("task-watch", id=id, after=after)) as events:
            async for event in events:
                yield SimpleNamespace(**{"question": None, **event})  # an older node sends none

    async def questions(self, id: str) -> list[str]:
        return [each["name"] for each in open_questions(await self._ask("task-show", id=id))]

    async def answer(self, id: str, value: Any, question: str | None = None) -> None:
        await self._ask("task-answer", id=id, value=value, question=question)

    async def cancel(self, id: str) -> None:
        await self._ask("task-wish", id=id, want="cancel")

    def changes(self) -> AsyncIterator[Any]:
        return self._stream("watch", space=SPACE)

    async def _ask(self, do: str, **fields: Any) -> Any:
        async with aclosing(self._answers(do, fields)) as answers:
            return result(await anext(answers))

    async def _stream(self, do: str, **fields: Any) -> AsyncGenerator[Any, None]:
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
        """Send one request, and yield its answers. Raises ``ControlError``."""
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
                    raise UnknownRequest(what, (await self._ask("status")).get("version"), own_version())
                yield answer
        except (asyncio.IncompleteReadError, ConnectionError):
            raise ControlError("the node went away while it was asked", "start it again: gossamer up") from None
        finally:
            writer.close()


def _described(agents: list[dict[str, Any]], what: str) -> Iterator[Described]:
    return (
        (agent["name"], tuple(agent["tags"]), msgspec.convert({"name": name, **each}, Capability))
        for agent in agents
        for name, each in agent[what].items()
    )
