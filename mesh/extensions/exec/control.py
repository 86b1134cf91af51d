"""The control requests about commands. A job uses this machine's files, so no client or gateway can start one."""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from gossamer.mesh.core.control_request import ControlExchange, ControlQuery, ControlStream
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.exec.extension import ExecExtension

if TYPE_CHECKING:
    from gossamer.mesh.extensions.exec.job import Order


class _Order(msgspec.Struct, frozen=True):
    """An ``Order`` on the wire."""

    command: list[bytes]
    on: list[str]
    send: list[tuple[bytes, bytes]]
    to: bytes | None
    umask: int

    def decoded(self) -> Order:
        from gossamer.mesh.extensions.exec.job import Order

        to = None if self.to is None else Path(os.fsdecode(self.to))
        return Order(self.command, self.on, self.send, to, self.umask)


class ExecMembers(ControlQuery, frozen=True, tag="exec-members"):
    """The columns that ``gossamer members`` shows if any member allows commands."""

    async def answer(self, node: CoreNode) -> Any:
        return await ExecExtension.of(node).describe_members()


class Exec(ControlStream, frozen=True, tag="exec"):
    """Answered with the events of an ``ExecJob``."""

    order: _Order
    collect: list[bytes]

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        from gossamer.mesh.extensions.exec.once import ExecJob

        extension = ExecExtension.of(node)
        job = ExecJob(extension.context, extension.targets, self.order.decoded(), self.collect)
        extension.exec_jobs += 1
        try:
            async with aclosing(job.events()) as events:
                async for event in events:
                    yield event
        finally:
            extension.exec_jobs -= 1


class Each(ControlExchange, frozen=True, tag="each"):
    """Each item that follows is a list of inputs. It is answered with the events of an ``EachJob``."""

    order: _Order

    async def answers(self, node: CoreNode, items: AsyncIterator[Any]) -> AsyncGenerator[Any]:
        from gossamer.mesh.extensions.exec.each import EachJob

        inputs = [row async for item in items for row in msgspec.convert(item, list[tuple[bytes, bytes, bytes]])]
        extension = ExecExtension.of(node)
        job = EachJob(extension.context, extension.targets, self.order.decoded(), inputs)
        async with aclosing(job.events()) as events:
            async for event in events:
                yield event
