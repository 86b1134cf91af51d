"""The control requests of ``gossamer check`` and ``gossamer compact``."""

from collections.abc import AsyncGenerator
from typing import Any

import msgspec

from gossamer.mesh.core.compaction import CompactionExtension
from gossamer.mesh.core.control_request import ControlStream, NotSo
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.core.scrub import ScrubExtension


class Check(ControlStream, frozen=True, tag="check"):
    """Verify and repair the node's data. Each remaining loss is an item of a stream, since streams have no timeout."""

    accept: bool = False

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        for found in await ScrubExtension.of(node).check(accepts=self.accept):
            yield found._asdict()


class Compact(ControlStream, frozen=True, tag="compact"):
    """Erase deleted data. The result is the only item of a stream, since streams have no timeout."""

    is_all: bool = False

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        extension = CompactionExtension.of(node)
        result = await (extension.compact_all() if self.is_all else extension.compact())
        yield msgspec.to_builtins(result)


def require_whole(node: CoreNode, space: str, table: str | None = None) -> None:
    """End an export with an error if it may lack data."""
    if ScrubExtension.of(node).may_lack(space, table):
        raise NotSo(
            f"the space {space!r} has lost data to a damaged disk, so this export may be incomplete. "
            "Prefer another member or a backup, and run `gossamer check`"
        )
