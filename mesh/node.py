"""``Node``: the core, and the methods that forward to its extensions. No extension imports this module.

async with Node("kitchen", secret="…") as node:
    await node.wait_for_members(2)
    node.counter("visits").increment()
"""

from __future__ import annotations

import builtins
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast, overload

from crdt import Map
from gossamer.moved import warn_renamed
from mesh.agents.extension import CALL_S, AgentsExtension
from mesh.agents.quota_service import QuotaExtension
from mesh.core.node import CoreNode
from mesh.gateway.extension import GatewayExtension
from mesh.keepers.extension import KeepersExtension
from mesh.records.extension import RecordsExtension
from mesh.tasks.extension import TasksExtension

if TYPE_CHECKING:
    from ssl import SSLContext

    from mesh.agent_types import Agent
    from mesh.agents.agent import Agent as AnyAgent
    from mesh.agents.caller import Answers
    from mesh.agents.conversation import Conversation
    from mesh.agents.namespace import Namespace
    from mesh.agents.records import AgentRecord
    from mesh.blocking_types import BlockingNode
    from mesh.gateway.backends.base import Backend
    from mesh.gateway.backends.remote import Remote
    from mesh.keepers.blobs import Blobs
    from mesh.tasks.entries import Priority
    from mesh.tasks.handle import TaskHandle
    from mesh.tasks.listing import TaskList
    from mesh.tasks.status import State

A = TypeVar("A", bound="AnyAgent")
T = TypeVar("T")


class Node(CoreNode):
    """One node of a mesh. It finds the other nodes, proves its identity, and shares state with them.

    Run it with ``async with Node(…) as node``, or without asyncio with ``with Node(…) as node``.

    - ``name``: the name that other members see. The default is this machine's host name.
    - ``mesh``: the name of the mesh. The default is the mesh that ``data`` belongs to, else "default". The name of an
      existing mesh cannot change.
    - ``secret``: admit all nodes with the same secret. ``data`` continues to work if the secret changes.
    - ``open``: admit every node. With neither ``secret`` nor ``open``, only nodes on this machine are admitted.
    - ``listen``: "HOST:PORT". By default the node listens on all interfaces if it has a secret or is open, else on
      loopback, at a fixed port or the next free one.
    - ``bootstrap``: addresses of other nodes, as a list, one string, or the lines of a file.
    - ``discovery``: whether to search the LAN for other nodes.
    - ``data``: a directory for the key and the state. None keeps both in memory.
    - ``config``: limits and intervals.
    - ``env``: the clock, network and disk to use. The simulator passes its own.

    Raises ``ValueError`` for arguments that contradict each other. Starting it raises ``StorageFault``
    (``StorageInUse`` if another node uses ``data``, ``UnknownDataFormat`` if a newer version wrote it),
    ``DataOfAnotherMesh``, and ``CannotListen`` (an ``OSError``). After an error, nothing is left running.
    """

    _EXTENSIONS = (QuotaExtension, KeepersExtension, RecordsExtension, AgentsExtension, TasksExtension)

    def __enter__(self) -> BlockingNode:
        """Start the node in a thread of its own, for programs without asyncio. See ``BlockingNode``."""
        from mesh.core.blocking import begin

        blocking: BlockingNode = begin(self)
        self._blocking: Any = blocking
        return blocking

    def __exit__(self, kind: type[BaseException] | None, wrong: BaseException | None,
                 trace: TracebackType | None) -> None:  # fmt: skip
        from mesh.core.blocking import end

        end(self._blocking)

    # -- agents -------------------------------------------------------------------------------------------------------

    def add(self, agent: A) -> A:
        """Run ``agent`` on this node, so that every member can call it, and return it.

        If the node is not running yet, the agent starts with it.
        """
        if self._runtime is not None:
            self._running("node.add()")
        AgentsExtension.of(self).add(agent)
        return agent

    def agents(
        self, capability: str | None = None, *, type: str | None = None, tag: str | None = None,
        namespace: str | None = None,
    ) -> builtins.list[AgentRecord]:  # fmt: skip
        """Return the agents of all nodes that match the given filters. This reads the local directory, and sends
        nothing.

        Agents on nodes that do not respond are marked ``stale``, and are left out after ten minutes.
        """
        return self._use(AgentsExtension, "node.agents()").list(capability, type=type, tag=tag, namespace=namespace)

    @overload
    def call(
        self, capability: str, arguments: Any = None, *, timeout: float | None = CALL_S, retries: int | None = None,
        stream: Literal[False] = False, version: str | None = None, tags: Sequence[str] = (),
        namespace: str = "default", agent: str | None = None, conversation: Conversation | None = None, key: str = "",
        returns: None = None,
    ) -> Awaitable[Any]: ...  # fmt: skip

    @overload
    def call(
        self, capability: str, arguments: Any = None, *, timeout: float | None = CALL_S, retries: int | None = None,
        stream: Literal[False] = False, version: str | None = None, tags: Sequence[str] = (),
        namespace: str = "default", agent: str | None = None, conversation: Conversation | None = None, key: str = "",
        returns: type[T],
    ) -> Awaitable[T]: ...  # fmt: skip

    @overload
    def call(
        self, capability: str, arguments: Any = None, *, timeout: float | None = CALL_S, retries: int | None = None,
        stream: Literal[False] = False, version: str | None = None, tags: Sequence[str] = (),
        namespace: str = "default", agent: str | None = None, conversation: Conversation | None = None, key: str = "",
        returns: Any,
    ) -> Awaitable[Any]: ...  # fmt: skip

    @overload
    def call(
        self, capability: str, arguments: Any = None, *, timeout: float | None = CALL_S, retries: int | None = None,
        stream: Literal[True], version: str | None = None, tags: Sequence[str] = (), namespace: str = "default",
        agent: str | None = None, conversation: Conversation | None = None, key: str = "", returns: Any = None,
    ) -> Answers: ...  # fmt: skip

    def call(
        self, capability: str, arguments: Any = None, *, timeout: float | None = CALL_S, retries: int | None = None,
        stream: bool = False, version: str | None = None, tags: Sequence[str] = (), namespace: str = "default",
        agent: str | None = None, conversation: Conversation | None = None, key: str = "", returns: Any = None,
    ) -> Any:  # fmt: skip
        """Call an agent that offers ``capability``, on any node. Await the result.

        A provider that is full, unreachable or not ready is skipped, as long as the function did not run there.

        - ``arguments``: a dict by parameter name.
        - ``timeout``: the time limit in seconds, or None.
        - ``retries``: how often a call that may have run is repeated at another provider. The default is 2 if the
          capability is idempotent, else 0.
        - ``stream``: return an async iterator over the items that the function yields.
        - ``version``: call only providers of this version.
        - ``tags``: prefer the providers that have most of these tags.
        - ``agent``: call only agents of this name. ``capability`` may then also name a function that was registered
          with ``@agent.on``.
        - ``conversation``: make this call a turn of that ``Conversation``.
        - ``key``: an idempotency key, as in ``request``.
        - ``returns``: the type of the result, or of each item of a stream. The default is plain values.

        Raises ``NoProvider``, ``ProvidersBusy``, ``BodyInvalid`` (which names the field), ``HandlerFailed``,
        ``RequestTimeout``, ``AnswerLost`` and ``UnexpectedResult``.
        """
        return self._use(AgentsExtension, "node.call()").call(
            capability, arguments, timeout=timeout, retries=retries, stream=stream, version=version, tags=tags,
            namespace=namespace, agent=agent, conversation=conversation, key=key, returns=returns,
        )  # fmt: skip

    @overload
    def map(self, key: str) -> Map: ...

    @overload
    def map(
        self, key: str, items: Iterable[Any], *, batch: int | None = None, timeout: float | None = CALL_S,
        retries: int = 3, namespace: str = "default", progress: Callable[[int, int], object] | None = None,
    ) -> Awaitable[builtins.list[Any]]: ...  # fmt: skip

    def map(
        self, key: str, items: Iterable[Any] | None = None, *, batch: int | None = None,
        timeout: float | None = CALL_S, retries: int = 3, namespace: str = "default",
        progress: Callable[[int, int], object] | None = None,
    ) -> Any:  # fmt: skip
        """The shared map ``key`` in the space "main": values and nested objects under keys.

        With ``items`` this is the old name of ``call_each``.
        """
        if items is None:
            return self.space().map(key)
        warn_renamed("node.map(capability, items)", "node.call_each")
        return self.call_each(
            key, items, batch=batch, timeout=timeout, retries=retries, namespace=namespace, progress=progress
        )

    def call_each(
        self, capability: str, items: Iterable[Any], *, batch: int | None = None, timeout: float | None = CALL_S,
        retries: int = 3, namespace: str = "default", progress: Callable[[int, int], object] | None = None,
    ) -> Coroutine[Any, Any, builtins.list[Any]]:  # fmt: skip
        """Call ``capability`` for each of ``items``, in parallel on all agents that offer it. Await the result: a list
        in the order of ``items``.

        Each call receives one item. With ``batch`` it receives a list of at most that many items, and must return as
        many results. A lost call is repeated on another agent up to ``retries`` times, so the function may run twice
        for an item. ``timeout`` applies to each call. ``progress(done, total)`` is called as results arrive.

        Raises the same errors as ``call``.
        """
        return self._use(AgentsExtension, "node.call_each()").call_each(
            capability, items, batch=batch, timeout=timeout, retries=retries, namespace=namespace, progress=progress
        )

    def namespace(self, name: str = "default") -> Namespace:
        """Return the namespace ``name``: separate names for the agents, topics, spaces and quotas of one team."""
        return self._use(AgentsExtension, "node.namespace()").namespace(name)

    def explain_call(
        self, capability: str, *, version: str | None = None, tags: Sequence[str] = (), namespace: str = "default"
    ) -> builtins.list[dict[str, Any]]:
        """Return the providers that ``call`` would try, the best first. Each row has the parts of the provider's score,
        or the reason why it would be skipped."""
        return self._use(AgentsExtension, "node.explain_call()").explain(
            capability, version=version, tags=tags, namespace=namespace
        )

    # -- tasks and blobs ----------------------------------------------------------------------------------------------

    @overload
    async def submit(
        self, name: Callable[..., Awaitable[T]], arguments: Any = None, *, key: str | None = None,
        namespace: str = "default", priority: Priority = "normal", ttl: float | timedelta | None = None,
        version: str | int | None = None, about: Any = None, delay: float | timedelta | None = None,
        at: datetime | None = None, agent: str | None = None, returns: None = None,
    ) -> TaskHandle[T]: ...  # fmt: skip

    @overload
    async def submit(
        self, name: Callable[..., T], arguments: Any = None, *, key: str | None = None,
        namespace: str = "default", priority: Priority = "normal", ttl: float | timedelta | None = None,
        version: str | int | None = None, about: Any = None, delay: float | timedelta | None = None,
        at: datetime | None = None, agent: str | None = None, returns: None = None,
    ) -> TaskHandle[T]: ...  # fmt: skip

    @overload
    async def submit(
        self, name: str | Callable[..., Any], arguments: Any = None, *, key: str | None = None,
        namespace: str = "default", priority: Priority = "normal", ttl: float | timedelta | None = None,
        version: str | int | None = None, about: Any = None, delay: float | timedelta | None = None,
        at: datetime | None = None, agent: str | None = None, returns: type[T],
    ) -> TaskHandle[T]: ...  # fmt: skip

    @overload
    async def submit(
        self, name: str | Callable[..., Any], arguments: Any = None, *, key: str | None = None,
        namespace: str = "default", priority: Priority = "normal", ttl: float | timedelta | None = None,
        version: str | int | None = None, about: Any = None, delay: float | timedelta | None = None,
        at: datetime | None = None, agent: str | None = None, returns: Any = None,
    ) -> TaskHandle[Any]: ...  # fmt: skip

    async def submit(
        self, name: str | Callable[..., Any], arguments: Any = None, *, key: str | None = None,
        namespace: str = "default", priority: Priority = "normal", ttl: float | timedelta | None = None,
        version: str | int | None = None, about: Any = None, delay: float | timedelta | None = None,
        at: datetime | None = None, agent: str | None = None, returns: Any = None,
    ) -> TaskHandle[Any]:  # fmt: skip
        """Submit the task ``name``, and return its handle.

        When this returns, a majority of the task's keepers has it on disk; ``task.copies`` counts them. A node that has
        just started first waits for the mesh.

        - ``name``: a name, or a function with ``@agent.task``. A function also gives its namespace, its version and the
          type of the result, and its arguments are checked at once.
        - ``arguments``: a dict by parameter name.
        - ``key``: an idempotency key. Submitting again with the same key, on any node, returns the same task.
        - ``ttl``: the task fails unless an agent starts it within this many seconds after it may start.
        - ``version``: run it only on agents with this version.
        - ``about``: a small value that is stored with the task.
        - ``delay``, ``at``: it starts after so many seconds, or at this time, which needs a time zone.
        - ``agent``: run it only on agents of this name.
        - ``returns``: the type of the result. The default is plain values.

        Raises ``KeyTaken``, ``TasksFull``, ``UnfitValue`` and ``KeepersUnreachable``.
        """
        return await self._use(TasksExtension, "node.submit()").engine.submit(
            name, arguments, key=key, namespace=namespace, priority=priority, ttl=ttl, version=version, about=about,
            delay=delay, at=at, agent=agent, returns=returns,
        )  # fmt: skip

    @overload
    def task(self, id: str, *, returns: type[T]) -> TaskHandle[T]: ...

    @overload
    def task(self, id: str, *, returns: Any = None) -> TaskHandle[Any]: ...

    def task(self, id: str, *, returns: Any = None) -> TaskHandle[Any]:
        """Return a handle for the task ``id``, wherever it was submitted or runs. This sends nothing, so its state is
        "unknown" until ``await task.refresh()``. ``returns`` is the type of the result."""
        return self._use(TasksExtension, "node.task()").engine.task(id, returns)

    async def tasks(
        self, *, state: State | None = None, name: str | None = None, namespace: str | None = None,
        since: float | timedelta | datetime | None = None, limit: int | None = None,
    ) -> TaskList:  # fmt: skip
        """Return the tasks of the mesh that match the given filters, the newest first.

        ``since``: only those that were submitted after this time, or within so many seconds. ``limit``: at most so
        many. The result says whether it is complete.
        """
        return await self._use(TasksExtension, "node.tasks()").engine.list(
            state=state, name=name, namespace=namespace, since=since, limit=limit
        )

    @property
    def blobs(self) -> Blobs:
        """Storage for large data, which a few members keep and all can read: ``ref = await node.blobs.put(data)``."""
        return self._use(KeepersExtension, "node.blobs").archives.blobs

    # -- agents and tools outside of the mesh -------------------------------------------------------------------------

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
        agent = await self._use(GatewayExtension, "node.import_a2a()").import_a2a(
            url, name=name, namespace=namespace, keys=keys, allow=allow, token=token, tls=tls
        )
        return cast("Agent", agent)

    async def import_mcp(
        self, server: str | Sequence[str], *, name: str | None = None, namespace: str = "default", prefix: str = "",
        token: str = "", allow: Iterable[str] = (), tls: SSLContext | None = None,
    ) -> Agent:  # fmt: skip
        """Offer the tools of an MCP server as capabilities of the mesh. Needs ``gossamer[mcp]``.

        ``server`` is a URL, or a command that starts a local server: ``["npx", "some-server"]``. ``prefix`` is put
        before the name of each tool. ``allow``, ``token`` and ``tls`` are as in ``import_a2a``.
        """
        agent = await self._use(GatewayExtension, "node.import_mcp()").import_mcp(
            server, name=name, namespace=namespace, prefix=prefix, token=token, allow=allow, tls=tls
        )
        return cast("Agent", agent)

    def remote(
        self, name: str, *, context: str = "", namespace: str = "default", backend: Backend | None = None
    ) -> Remote:
        """Start a conversation with the agent ``name``. Write ``AGENT/SKILL`` if it has several skills.

        ``backend`` reaches the agent; the default finds it on any node of the mesh. To continue an earlier
        conversation, pass its ``context``.
        """
        context = context or self._running("node.remote()").env.entropy(16).hex()
        return self._use(GatewayExtension, "node.remote()").remote(name, context, namespace, backend)
