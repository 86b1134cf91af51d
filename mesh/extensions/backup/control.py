"""The request of ``gossamer backup --all``. The command writes the file itself."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

import msgspec

from mesh.core.control_request import ControlStream, Name
from mesh.core.node import CoreNode
from mesh.extensions.backup.extension import BackupExtension


class BackUpAll(ControlStream, frozen=True, tag="backup"):
    """The manifest, and then the blocks of its files."""

    skip: tuple[Name, ...] = ()

    async def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        from mesh.extensions.backup.collect import collect

        async with aclosing(collect(BackupExtension.of(node).context, True, self.skip)) as items:
            yield msgspec.to_builtins(await anext(items))
            async for block in items:
                yield block
