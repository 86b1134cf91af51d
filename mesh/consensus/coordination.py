"""The extension behind ``node.lock``, ``node.leader`` and ``node.kv``. A node creates it at their first use."""

from __future__ import annotations

import asyncio

from mesh.consensus.base.backend import Backend
from mesh.consensus.base.errors import ConsensusRefused
from mesh.consensus.extension import ConsensusExtension
from mesh.consensus.recipes.service import Service
from mesh.core.extension import Context, Extension
from mesh.transport.system import uptime_s


class CoordinationExtension(Extension):
    """Chooses the backend, and releases the node's leases when it stops."""

    _service: Service | None = None

    @property
    def service(self) -> Service:
        """That of the current run. Raises ``Closed``."""
        context = self.context
        if self._service is None:
            self._service = Service(
                backend=_backend(context),
                name=context.node.name,
                clock=context.clock if context.is_simulated else uptime_s,
                skipped_s=context.skipped_s,
                rng=context.rng("leases"),
                spawn=context.spawn,
                emit=context.emit,
            )
            context.spawn(_close_at_end(self._service.backend), "connections of consensus")
        return self._service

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


def _backend(context: Context) -> Backend:
    door = ConsensusExtension.of(context.node)
    if door.url is None:
        from mesh.consensus.embedded.backend import EmbeddedBackend

        return EmbeddedBackend(door.group)
    if context.is_copy:
        raise ConsensusRefused("this node is a copy from a backup, and does not use etcd. Ask a member of the mesh")
    from mesh.consensus.etcd.backend import EtcdBackend

    return EtcdBackend(door.url, context.mesh.name)


async def _close_at_end(backend: Backend) -> None:
    """The node cancels this last of all, and waits for it."""
    try:
        await asyncio.Event().wait()
    finally:
        await backend.close()
