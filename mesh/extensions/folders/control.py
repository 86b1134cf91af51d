"""The control requests about folders. Every command loads this module, so it imports the rest at first use."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import Annotated, Any, TypeAlias

import msgspec
from msgspec import Meta

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.core.control_request import (
    ControlExchange,
    ControlQuery,
    ControlRequest,
    ControlStream,
    DangerousRequest,
    Name,
    Seconds,
)
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.folders.extension import FoldersExtension
from gossamer.transport.identity import NodeId

Directory: TypeAlias = Annotated[str, Meta(min_length=1, max_length=4096)]


class FolderPush(ControlExchange, frozen=True, tag="folder-push"):
    """Push the entries of ``path`` that follow; answered with the events of a ``Push``."""

    name: Name
    path: Directory
    copies: Annotated[int, Meta(ge=1, le=16)] = 2
    restart: bool = False

    async def answers(self, node: CoreNode, items: AsyncIterator[Any]) -> AsyncGenerator[Any]:
        from gossamer.mesh.extensions.folders.push import Push
        from gossamer.mesh.extensions.folders.source import Entry
        from gossamer.mesh.extensions.folders.tree import check_size

        entries = []
        async for item in items:
            entries.append(msgspec.convert(item, Entry))
            check_size(len(entries), 0)
        push = Push(FoldersExtension.of(node), self.name, Path(self.path), entries, self.copies, restart=self.restart)
        async with aclosing(push.run()) as events:
            async for event in events:
                yield event


class FolderOutcome(ControlRequest, frozen=True, tag="folder-outcome"):
    """Wait until a runner has loaded or refused a push; answered with the keys version, error and restarted."""

    runner: Name
    stamp: int
    timeout: Seconds

    async def answer(self, node: CoreNode) -> Any:
        from gossamer.mesh.extensions.folders.runners import wait_for_outcome

        catalog = FoldersExtension.of(node).catalog
        return await wait_for_outcome(catalog, NodeId.parse(self.runner), self.stamp, self.timeout)


class FolderLatest(ControlRequest, frozen=True, tag="folder-latest"):
    """The version that a pull would write. It fails as that would, before the command creates a directory."""

    name: Name
    offline: bool = False

    async def answer(self, node: CoreNode) -> Any:
        from gossamer.mesh.extensions.folders.pull import find_latest

        head = await find_latest(FoldersExtension.of(node).catalog, self.name, offline=self.offline)
        return head.version


class FolderPull(ControlStream, frozen=True, tag="folder-pull"):
    """Write a folder into ``path``, which the command has locked; answered with the events of each ``Pull``."""

    name: Name
    path: Directory
    follow: bool = False
    offline: bool = False
    umask: int = 0

    def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        from gossamer.mesh.extensions.folders.pull import follow, pull

        folders = FoldersExtension.of(node)
        if self.follow:
            return follow(folders, self.name, Path(self.path), umask=self.umask)
        return pull(folders, self.name, Path(self.path), offline=self.offline, umask=self.umask)


class FolderList(ControlQuery, frozen=True, tag="folder-list"):
    """The latest version of each folder."""

    async def answer(self, node: CoreNode) -> Any:
        from gossamer.mesh.extensions.folders.push import describe

        catalog = FoldersExtension.of(node).catalog
        await catalog.refresh()
        return [{**describe(head), "by": head.author_name, "at_ms": head.at_ms} for head in catalog.existing()]


class FolderDelete(DangerousRequest, frozen=True, tag="folder-delete"):
    """Remove a folder from all members; answered with whether there was one."""

    name: Name

    async def danger(self, node: CoreNode) -> Danger | None:
        from gossamer.mesh.extensions.folders.push import danger_of_delete

        catalog = FoldersExtension.of(node).catalog
        await catalog.refresh()
        return None if catalog.get(self.name) is None else danger_of_delete(self.name)

    async def answer(self, node: CoreNode) -> Any:
        from gossamer.mesh.extensions.folders.push import delete

        return await delete(FoldersExtension.of(node), self.name)
