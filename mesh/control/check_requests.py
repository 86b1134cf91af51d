"""The control request of ``gossamer check``."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Any

from mesh.core.control_request import ControlStream, NotSo
from mesh.core.node import CoreNode
from mesh.core.scrub import ScrubExtension


class Check(ControlStream, frozen=True, tag="check"):
    """Verify and repair the node's data. Each remaining loss is an item of a stream, since streams have no timeout."""

    accept: bool = False

    async def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        for found in await ScrubExtension.of(node).check(accepts=self.accept):
            yield found._asdict()


def require_whole(node: CoreNode, space: str, table: str | None = None) -> None:
    """End an export with an error if it may lack data."""
    if ScrubExtension.of(node).may_lack(space, table):
        raise NotSo(
            f"the space {space!r} has lost data to a damaged disk, so this export may be incomplete. "
            "Prefer another member or a backup, and run `gossamer check`"
        )
