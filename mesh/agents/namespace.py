"""Namespaces: separate names for the agents, topics, spaces and quotas of a team or purpose."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any

from mesh import AgentRecord, Node, Space, Subscription
from mesh.agents.pools import Pool, pools
from mesh.agents.quota import Quota, Quotas
from mesh.agents.records import check_word


class Namespace:
    """``team = node.namespace("team-a")``. Two namespaces never meet by accident; members of the mesh can still read
    both, since all members are equal."""

    def __init__(self, node: Node, name: str, quotas: Quotas) -> None:
        self.name = check_word("namespace", name)
        self._node, self._quotas = node, quotas

    def agents(self, capability: str | None = None) -> list[AgentRecord]:
        """Its agents, on all nodes."""
        return self._node.agents(capability, namespace=self.name)

    async def pools(self) -> list[Pool]:
        """Its capabilities: how many agents offer each, and how busy they are. Each node is asked once."""
        return await pools(self._node, self.agents())

    def call(self, capability: str, arguments: Any = None, **options: Any) -> Any:
        """As ``node.call``, but of its agents only."""
        return self._node.call(capability, arguments, namespace=self.name, **options)

    def space(self, name: str = "main") -> Space:
        """Its shared state called ``name``."""
        return self._node.space(f"{self.name}/{name}")

    def publish(self, topic: str, body: Any, **options: Any) -> Awaitable[None]:
        """As ``node.publish``, on a topic of its own."""
        return self._node.publish(f"{self.name}.{topic}", body, **options)

    def subscribe(self, pattern: str) -> Subscription:
        """As ``node.subscribe``, on its topics. ``message.topic`` begins with its name."""
        return self._node.subscribe(f"{self.name}.{pattern}")

    def quota(self, name: str, *, per: float | None = None) -> Quota:
        """The limit ``name``, which all nodes keep together; ``per`` seconds for a rate limit."""
        return self._quotas.quota(f"{self.name}/{check_word('quota', name)}", per)
