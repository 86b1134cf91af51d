"""Namespaces: separate names for the agents, topics, spaces and quotas of a team or purpose."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Literal, overload

from gossamer.mesh.base.durations import to_seconds
from gossamer.mesh.core.messenger import list_of_bodies
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.errors import NotPrivate
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.agents.pools import Pool, pools
from gossamer.mesh.extensions.agents.records import AgentRecord, check_word
from gossamer.mesh.extensions.blobs.extension import BlobsExtension
from gossamer.mesh.extensions.quotas.extension import QuotaExtension
from gossamer.mesh.extensions.quotas.quota import Quota
from gossamer.mesh.extensions.quotas.rights import USE_QUOTAS
from gossamer.mesh.messaging.topics.subscription import Subscription
from gossamer.mesh.state.space import Space
from gossamer.mesh.trust.policy import Need

if TYPE_CHECKING:
    from gossamer.mesh.extensions.agents.caller import Answers
    from gossamer.mesh.extensions.blobs.blobs import Blobs


class Namespace:
    """Separate names for the agents, topics, spaces and quotas of one team: ``node.namespace("team-a")``.

    Namespaces prevent name clashes. Every member can read them, unless an administrator has made them private.
    """

    def __init__(self, node: CoreNode, name: str, *, private: bool = False) -> None:
        self.name = check_word("namespace", name)
        self._node = node
        quotas = QuotaExtension.of(node)
        if private and not quotas.context.rights.is_private(name):
            raise NotPrivate(name)
        _ = quotas.within(name).quotas  # from now on this node settles their ledgers

    def agents(self, capability: str | None = None) -> list[AgentRecord]:
        """Return the agents of this namespace on all nodes; with ``capability``, only those that offer it."""
        return AgentsExtension.of(self._node).list(capability, namespace=self.name)

    async def pools(self) -> list[Pool]:
        """Return the number of agents and their load for each capability. This sends one request to each node."""
        return await pools(self._node, self.agents())

    @overload
    def call[T](
        self,
        capability: str,
        arguments: Any = None,
        *,
        stream: Literal[False] = False,
        returns: type[T],
        **options: Any,
    ) -> Coroutine[Any, Any, T]: ...
    @overload
    def call(
        self, capability: str, arguments: Any = None, *, stream: Literal[False] = False, **options: Any
    ) -> Coroutine[Any, Any, Any]: ...
    @overload
    def call[T](
        self, capability: str, arguments: Any = None, *, stream: Literal[True], returns: type[T], **options: Any
    ) -> Answers[T]: ...
    @overload
    def call(self, capability: str, arguments: Any = None, *, stream: Literal[True], **options: Any) -> Answers: ...
    @overload
    def call(self, capability: str, arguments: Any = None, *, stream: bool, **options: Any) -> Any: ...
    def call(self, capability: str, arguments: Any = None, **options: Any) -> Any:
        """Like ``Node.call``, for the agents of this namespace."""
        return AgentsExtension.of(self._node).call(capability, arguments, namespace=self.name, **options)

    def space(self, name: str = "main") -> Space:
        """Return the space ``name`` of this namespace."""
        return self._node.space(f"{self.name}/{name}")

    def publish(self, topic: str, body: Any, **options: Any) -> Coroutine[Any, Any, None]:
        """Like ``Node.publish``, for a topic of this namespace."""
        return self._node.publish(self._topic(topic), body, **options)

    def publish_many(self, topic: str, bodies: Iterable[Any], **options: Any) -> Coroutine[Any, Any, None]:
        """Like ``Node.publish_many``, for a topic of this namespace."""
        return self._node.publish_many(self._topic(topic), bodies, **options)

    def _blocking_publish_many(
        self, do: Callable[..., Any], /, topic: str, bodies: Iterable[Any], **options: Any
    ) -> None:
        do(self.publish_many, topic, list_of_bodies(bodies), **options)

    @overload
    def subscribe[T](self, pattern: str, *, returns: type[T]) -> Subscription[T]: ...
    @overload
    def subscribe(self, pattern: str, *, returns: Any = None) -> Subscription: ...
    def subscribe(self, pattern: str, *, returns: Any = None) -> Subscription:
        """Like ``Node.subscribe``, for the topics of this namespace. ``message.topic`` begins with its name."""
        return self._node.subscribe(self._topic(pattern), returns=returns)

    def _topic(self, name: str) -> str:
        """The full name. Rights go by its first part, which must not be the name of another namespace."""
        topic = f"{self.name}.{name}"
        first, dot, _ = self.name.partition(".")
        if dot and (trust := QuotaExtension.of(self._node).context.rights.trust) is not None and not trust.is_mixed:
            raise ValueError(
                f"the namespace {self.name!r} has no topics in a mesh by invitation, since {topic!r:.200} has the "
                f"rights of the namespace {first!r}. Use a name without dots, such as {self.name.replace('.', '-')!r}"
            )
        return topic

    @property
    def blobs(self) -> Blobs:
        """Like ``Node.blobs``. A private namespace has blobs of its own; any other shares those of the mesh."""
        from gossamer.mesh.extensions.blobs.blobs import for_namespace

        return for_namespace(BlobsExtension.of(self._node).within(self.name).blobs, self.name)

    def quota(self, name: str, *, per: float | timedelta | None = None) -> Quota:
        """Return the quota ``name``: a limit that all nodes share. With ``per`` seconds, it is a rate limit.

        Raises ``AccessDenied`` if this node may not use quotas.
        """
        extension = QuotaExtension.of(self._node).within(self.name)
        context = extension.context
        context.rights.require(Need("namespace", self.name) if context.rights.is_private(self.name) else USE_QUOTAS)
        return extension.quotas.quota(f"{self.name}/{check_word('quota', name)}", to_seconds(per))
