"""The extension that imports external agents and tools. Their libraries are imported at first use."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from mesh.core.extension import Extension

if TYPE_CHECKING:
    from mesh.extensions.agents.agent import Agent
    from mesh.extensions.gateway.backends.base import Backend
    from mesh.extensions.gateway.backends.remote import Remote


class GatewayExtension(Extension):
    """``Node`` describes the arguments."""

    async def import_a2a(self, url: str, **options: Any) -> Agent:
        from mesh.extensions.a2a.client import import_a2a

        return await import_a2a(self.context.node, url, **options)

    async def import_mcp(self, server: str | Sequence[str], **options: Any) -> Agent:
        from mesh.extensions.mcp.client import import_mcp

        return await import_mcp(self.context.node, server, **options)

    def remote(self, name: str, conversation: str, namespace: str, backend: Backend | None) -> Remote:
        from mesh.extensions.gateway.backends.on_mesh import MeshBackend
        from mesh.extensions.gateway.backends.remote import Remote

        return Remote(backend or MeshBackend(self.context.node, namespace), name, conversation)
