"""``node.import_a2a``, ``node.import_mcp`` and ``node.remote``: agents and tools outside of the mesh."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from mesh.runtime import Runtime

if TYPE_CHECKING:
    from ssl import SSLContext

    from mesh.agents.agent import Agent
    from mesh.gateway.backends.base import Backend
    from mesh.gateway.backends.remote import Remote


class ExternalAgents:
    """The methods of a node that import external agents, and start a conversation with any agent."""

    @abstractmethod
    def _running(self, what: str) -> Runtime:
        """What runs behind the node. Raises ``Closed``."""

    async def import_a2a(
        self, url: str, *, name: str | None = None, namespace: str = "default",
        keys: Iterable[str] | Mapping[str, Any] | None = None, allow: Iterable[str] = (), token: str = "",
        tls: SSLContext | None = None,
    ) -> Agent:  # fmt: skip
        """Offer the skills of the A2A agent at ``url`` as capabilities of the mesh. Needs ``gossamer[a2a]``.

        - ``name``: the name of the returned agent. The default is the name in its agent card.
        - ``keys``: the card must be signed by one of these keys. Give node ids, or a mapping from key id to key.
        - ``allow``: private host names and networks that the card may point to.
        - ``token``: a bearer token, sent only to the host of ``url``.
        - ``tls``: an SSL context with your own certificate authority or client certificate.

        Raises ``NoEndpoint``.
        """
        self._running("node.import_a2a()")
        from mesh.gateway.a2a.client import import_a2a

        return await import_a2a(
            self, url, name=name, namespace=namespace,  # type: ignore[arg-type]
            keys=keys, allow=allow, token=token, tls=tls,
        )  # fmt: skip

    async def import_mcp(
        self, server: str | Sequence[str], *, name: str | None = None, namespace: str = "default", prefix: str = "",
        token: str = "", allow: Iterable[str] = (), tls: SSLContext | None = None,
    ) -> Agent:  # fmt: skip
        """Offer the tools of an MCP server as capabilities of the mesh. Needs ``gossamer[mcp]``.

        ``server`` is a URL, or a command that starts a local server: ``["npx", "some-server"]``. ``prefix`` is put
        before the name of each tool. ``allow``, ``token`` and ``tls`` are as in ``import_a2a``.
        """
        self._running("node.import_mcp()")
        from mesh.gateway.mcp.client import import_mcp

        return await import_mcp(
            self, server, name=name, namespace=namespace,  # type: ignore[arg-type]
            prefix=prefix, token=token, allow=allow, tls=tls,
        )  # fmt: skip

    def remote(
        self, name: str, *, context: str = "", namespace: str = "default", backend: Backend | None = None
    ) -> Remote:
        """Start a conversation with the agent ``name``. Write ``AGENT/SKILL`` if it has several skills.

        ``backend`` reaches the agent; the default finds it on any node of the mesh. To continue an earlier
        conversation, pass its ``context``.
        """
        from mesh.gateway.backends.on_mesh import MeshBackend
        from mesh.gateway.backends.remote import Remote

        context = context or self._running("node.remote()").env.entropy(16).hex()
        return Remote(backend or MeshBackend(self, namespace), name, context)  # type: ignore[arg-type]
