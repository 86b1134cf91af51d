"""The requests of ``gossamer audit``. The command verifies the log itself."""

import asyncio
from collections.abc import AsyncGenerator
from typing import Any

import msgspec

from gossamer.mesh.core.control_request import ControlRequest, ControlStream, Name, NotSo
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.audit.extension import AuditExtension

PAGE = 256  # entries
OFF = "this node keeps no audit log: start it with --audit, or with NodeConfig(audit=AuditConfig(enabled=True))"


class ReadLog(ControlStream, frozen=True, tag="audit.read"):
    """Stream the audit log as lists of JSON lines. The first line is the signed head, and the others are entries.

    It ends with ``NotSo`` if further entries wait for the disk.
    """

    for_clients = True
    right = "admin"

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        if (log := AuditExtension.of(node).log) is None:
            raise NotSo(OFF)
        with log.reading():
            backlog = None if await log.flush() else log.describe_backlog()
            head = log.head
            yield [msgspec.json.encode(head)]
            for first in range(head.first, head.last + 1, PAGE):
                yield log.lines(first, min(head.last, first + PAGE - 1))
                await asyncio.sleep(0)
        if backlog:
            raise NotSo(backlog)


class CollectHeads(ControlRequest, frozen=True, tag="audit.heads"):
    """Collect the log heads that members have witnessed for the node with the id ``of`` (default: this node)."""

    for_clients = True
    right = "admin"

    of: Name | None = None

    async def answer(self, node: CoreNode) -> Any:
        if (audit := AuditExtension.of(node)).log is None:
            raise NotSo(OFF)
        heads, silent = await audit.sharing.collect(self.of or str(node.id))
        return {"heads": msgspec.to_builtins(heads), "silent": silent}
