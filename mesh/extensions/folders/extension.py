"""Attaches folder distribution (``gossamer folder``) to a node: its catalog of versions, and its request handlers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.blobs.extension import BlobsExtension
from gossamer.mesh.extensions.folders.names import CHANGED, HEADS, OLD_BLOBS, OUTCOME, PREPARE, RENEW, RUNS, STORE
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.identity import NodeId

if TYPE_CHECKING:
    from gossamer.mesh.extensions.folders.catalog import Catalog
    from gossamer.mesh.extensions.folders.contents import Contents
    from gossamer.mesh.extensions.folders.hashes import Hashes
    from gossamer.mesh.extensions.folders.runners import Runner


class FoldersExtension(Extension):
    """Does nothing until the mesh has a folder. ``runner`` is set by ``gossamer run --folder``."""

    control = ("gossamer.mesh.extensions.folders.control",)

    def __init__(self) -> None:
        self._catalog: Catalog | None = None
        self._hashes: Hashes | None = None
        self._pushing = WeakValueDictionary[str, asyncio.Lock]()
        self.runner: Runner | None = None

    def open(self, context: Context) -> None:
        super().open(context)
        context.serve(HEADS, self._on_heads)
        context.serve(CHANGED, self._on_changed)
        context.serve(OLD_BLOBS, self._on_old_blobs)
        context.serve(RENEW, self._on_renew)
        context.serve(RUNS, self._on_runs)
        context.serve(PREPARE, self._on_prepare)
        context.serve(OUTCOME, self._on_outcome)
        context.reports.explain.append(self._explain)
        AgentsExtension.of(context.node).pushes = self

    def start(self) -> None:
        if not self.context.store(STORE).is_empty:
            _ = self.catalog

    @property
    def is_idle(self) -> bool:
        return True

    def close(self) -> None:
        self._catalog = None
        self._hashes = None
        super().close()

    @property
    def catalog(self) -> Catalog:
        """This node's catalog of folders. Raises ``Closed``."""
        if self._catalog is None:
            from gossamer.mesh.extensions.folders.catalog import Catalog

            self._catalog = Catalog(self.context)
        return self._catalog

    @property
    def hashes(self) -> Hashes:
        if self._hashes is None:
            from gossamer.mesh.extensions.folders.hashes import Hashes

            # A simulated clock cannot tell the age of a real file.
            self._hashes = Hashes(None if self.context.is_simulated else self.context.now_ms)
        return self._hashes

    def contents(self, name: str) -> Contents:
        from gossamer.mesh.extensions.folders.contents import Contents

        return Contents(BlobsExtension.of(self.context.node).shard, name)

    def pushing(self, name: str) -> asyncio.Lock:
        """The lock that a push or a delete of that folder holds on this node."""
        return self._pushing.setdefault(name, asyncio.Lock())

    async def latest_versions(self, versions: set[str]) -> dict[str, str]:
        from gossamer.mesh.extensions.folders.runners import latest_versions

        return await latest_versions(self.catalog, versions)

    async def load_error(self, runner: NodeId, version: str) -> str | None:
        from gossamer.mesh.extensions.folders.runners import load_error

        return await load_error(self.catalog, runner, version)

    def _explain(self) -> list[dict[str, Any]]:
        if self._catalog is None or not self._catalog.existing():
            return []
        from gossamer.mesh.extensions.folders.runners import outdated_runners

        return outdated_runners(self.catalog)

    async def _on_heads(self, request: Request[bytes]) -> AsyncIterator[bytes]:
        async for record in self.catalog.records(request.body):
            yield record

    async def _on_changed(self, request: Request[bytes]) -> bool:
        return await self.catalog.on_changed(request.sender, request.body)

    async def _on_old_blobs(self, request: Request[str]) -> AsyncIterator[bytes]:
        from gossamer.mesh.extensions.blobs.listing import pages

        name, _, stamp = request.body.partition("/")
        async for page in pages(self.contents(name).local_older_than(int(stamp))):
            yield page

    async def _on_renew(self, request: Request[bytes]) -> bytes:
        from gossamer.mesh.extensions.folders.renewal import answer

        return await answer(BlobsExtension.of(self.context.node).shard, request.sender, request.body)

    async def _on_runs(self, request: Request[str]) -> bool:
        return self.runner is not None and self.runner.folder == request.body

    async def _on_prepare(self, request: Request[tuple[int, bool]]) -> list[list[str]]:
        from gossamer.mesh.extensions.folders.runners import running_jobs

        if self.runner is None:
            return []
        stamp, restart = request.body
        if restart:
            self.runner.request_restart(request.sender, stamp)
        return await running_jobs(self.context, request.sender)

    async def _on_outcome(self, request: Request[int]) -> dict[str, Any] | None:
        return None if self.runner is None else await self.runner.outcome(request.body)
