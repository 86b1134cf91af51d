"""Loads consensus when it is first needed: by a call, a request of another member, or a stored log."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.extensions.consensus.base.names import NOTES, REQUESTS, SPACE, TABLE, USED_STORE
from gossamer.mesh.messaging.content.received import Request

if TYPE_CHECKING:
    from gossamer.mesh.core.node import CoreNode
    from gossamer.mesh.extensions.consensus.extension import ConsensusExtension


class ConsensusLoader(Extension):
    """Passes on what other members ask of ``ConsensusExtension``, and starts a voter that has a log."""

    _loads = "gossamer.mesh.extensions.consensus.extension"
    control = ("gossamer.mesh.extensions.consensus.voter_requests", "gossamer.mesh.extensions.consensus.control")
    is_idle = True
    _node: CoreNode

    @cached_property
    def consensus(self) -> ConsensusExtension:
        from gossamer.mesh.extensions.consensus.extension import ConsensusExtension

        return ConsensusExtension.of(self._node)

    def open(self, context: Context) -> None:
        super().open(context)
        self._node = context.node
        context.metrics.defer(lambda: self.consensus)
        context.dangers.voter_groups = lambda: self.consensus.voter_groups() if context.has_space(SPACE) else []
        context.reports.invite.append(self._etcd_setting)
        context.listen(NOTES, lambda sender, body: self.consensus.on_note(sender, body))
        context.serve(REQUESTS, self._on_request)
        context.serve(USED_STORE, self._used_store)

    def start(self) -> None:
        table = self.context.disk.table(TABLE)
        if table.get(b"h") is not None or table.get(b"o") is not None or table.is_damaged:
            _ = self.consensus.group

    def _etcd_setting(self) -> dict[str, str]:
        """Only a URL with credentials. Without one the other node inherits the address, and so follows a move."""
        from gossamer.mesh.extensions.consensus.etcd.url import EtcdUrl

        if self.consensus.url is None:
            return {}
        url = EtcdUrl.parse(self.consensus.url)
        return {} if url.local == url.public else {"consensus": url.local}

    async def _used_store(self, request: Request[None]) -> str | None:
        return await self.consensus.used_store()

    async def _on_request(self, request: Request[bytes]) -> bytes:
        return await self.consensus.on_request(request)
