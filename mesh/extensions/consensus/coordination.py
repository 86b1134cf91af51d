"""The extension behind ``node.lock``, ``node.leader`` and ``node.kv``.

A node creates it at their first use, or if it is given an etcd.
"""

import asyncio

from gossamer.mesh.core.extension import Extension
from gossamer.mesh.extensions.consensus.base.backend import Backend
from gossamer.mesh.extensions.consensus.extension import ConsensusExtension
from gossamer.mesh.extensions.consensus.member_backend import MemberBackend
from gossamer.mesh.extensions.consensus.recipes.lease import Service
from gossamer.transport.system import uptime_s


class CoordinationExtension(Extension):
    """Owns the node's consensus backend, and releases its leases when the node stops."""

    _service: Service | None = None

    @property
    def service(self) -> Service:
        """The ``Service`` of the running node. Raises ``Closed``."""
        context = self.context
        if self._service is None:
            self._service = Service(
                backend=MemberBackend(context),
                name=context.node.name,
                clock=context.clock if context.is_simulated else uptime_s,
                skipped_s=context.skipped_s,
                rng=context.rng("leases"),
                spawn=context.spawn,
                emit=context.emit,
            )
            context.spawn(_close_at_end(self._service.backend), "connections of consensus")
        return self._service

    @property
    def backend(self) -> MemberBackend:
        """Raises ``Closed``."""
        assert isinstance(self.service.backend, MemberBackend)
        return self.service.backend

    def start(self) -> None:
        context = self.context
        if ConsensusExtension.of(context.node).url is not None and not context.is_simulated:
            context.spawn(self.backend.record(), "record of etcd")

    async def _after_drain(self, grace_s: float) -> None:
        if self._service is not None:
            await self._service.finish_blocks(grace_s)

    async def hand_over(self, deadline: float) -> None:
        """Running steps have had their grace period, and the voters have not handed over yet."""
        if self._service is not None:
            await self._service.close()

    def close(self) -> None:
        if self._service is not None:
            self._service.end()
        self._service = None
        super().close()


async def _close_at_end(backend: Backend) -> None:
    """The node cancels this last of all, and waits for it."""
    try:
        await asyncio.Event().wait()
    finally:
        await backend.close()
