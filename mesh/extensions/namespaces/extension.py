"""Runs a separate instance of other extensions for each private namespace that this node belongs to."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.extensions.blobs.extension import BlobsExtension
from gossamer.mesh.extensions.quotas.extension import QuotaExtension
from gossamer.mesh.extensions.records.extension import RecordsExtension
from gossamer.mesh.trust.privacy import may_read
from gossamer.mesh.trust.statements import Signed
from gossamer.mesh.trust.trust import Trust

if TYPE_CHECKING:
    from gossamer.mesh.extensions.namespaces.context import PrivateContext


class PrivacyExtension(Extension):
    """Syncs ``Context.private`` with the trust statements. It opens after the extensions that it instantiates."""

    def __init__(self) -> None:
        self._open: dict[str, tuple[PrivateContext, bool]] = {}  # and whether this node could write when it entered

    def open(self, context: Context) -> None:
        super().open(context)
        if context.rights.trust is not None:
            context.rights.trust.on_change.add(self._on_statements)
            self._enter(context.rights.trust)

    def start(self) -> None:
        for each in self._extensions():
            each.start()

    def _extensions(self) -> list[Extension]:
        return [each for context, _ in self._open.values() for each in context.extensions.values()]

    def _on_statements(self, added: list[Signed]) -> None:
        root = self._context
        if root is None or root.rights.trust is None or not any(each.changes_rights for each in added):
            return
        for namespace, (context, could_write) in [*self._open.items()]:
            if not may_read(root.rights.trust, root.id, namespace) or (
                could_write and not context.rights.may_write(root.id)
            ):
                self._leave(namespace)
            else:
                self._open[namespace] = context, context.rights.may_write(root.id)
        for each in self._enter(root.rights.trust):
            each.start()
        root.rights.notify_change()

    def _enter(self, trust: Trust) -> list[Extension]:
        """Open the namespaces that this node has come into. Returns their extensions."""
        root = self.context
        opened: list[Extension] = []
        for namespace in sorted(trust.private - self._open.keys()):
            if may_read(trust, root.id, namespace):
                from gossamer.mesh.extensions.namespaces.context import PrivateContext
                from gossamer.mesh.extensions.tasks.extension import TasksExtension

                context = root.private[namespace] = PrivateContext(root, trust, namespace)
                self._open[namespace] = context, context.rights.may_write(root.id)
                root.rights.entered.add(namespace)
                kinds = (QuotaExtension, BlobsExtension, RecordsExtension, TasksExtension)
                context.extensions = {kind: kind() for kind in kinds}
                for each in context.extensions.values():
                    each.open(context)
                    opened.append(each)
        return opened

    def _leave(self, namespace: str) -> None:
        del self.context.private[namespace]
        self._open.pop(namespace)[0].close()

    @property
    def is_idle(self) -> bool:
        return not self._open

    @property
    def has_data(self) -> bool:
        return any(each.has_data for each in self._extensions())

    async def drain(self, grace_s: float) -> None:
        await asyncio.gather(*(each.drain(grace_s) for each in self._extensions()))

    async def hand_over(self, deadline: float) -> None:
        await asyncio.gather(*(each.hand_over(deadline) for each in self._extensions()))

    async def _release(self) -> bool:
        return all([await extension._release() for extension in self._extensions()])

    def close(self) -> None:
        for namespace in [*self._open]:
            self._leave(namespace)
        super().close()
