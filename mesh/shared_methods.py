"""The methods that ``Node`` and ``Client`` share: call agents, submit and find tasks, and use locks and keys."""

from __future__ import annotations

import builtins
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal, overload

from gossamer.mesh.base.durations import CALL_S, to_seconds

if TYPE_CHECKING:
    from gossamer.mesh.extensions.agents.caller import Answers
    from gossamer.mesh.extensions.agents.client import RemoteAgents
    from gossamer.mesh.extensions.agents.conversation import Conversation
    from gossamer.mesh.extensions.agents.extension import AgentsExtension
    from gossamer.mesh.extensions.agents.records import AgentRecord
    from gossamer.mesh.extensions.consensus.recipes.keys import KeyValues
    from gossamer.mesh.extensions.consensus.recipes.lease import Service
    from gossamer.mesh.extensions.consensus.recipes.lock import Lock
    from gossamer.mesh.extensions.tasks.api.handle import TaskHandle
    from gossamer.mesh.extensions.tasks.client import RemoteTasks
    from gossamer.mesh.extensions.tasks.engine import Engine
    from gossamer.mesh.extensions.tasks.journal.entries import Priority
    from gossamer.mesh.extensions.tasks.journal.head import State
    from gossamer.mesh.extensions.tasks.store.listing import TaskList


class Work:
    """Calls, tasks and consensus. Each method forwards to an extension of a node, or to a client's member."""

    @abstractmethod
    def _agents(self, method: str) -> AgentsExtension | RemoteAgents:
        """Return the object that carries out ``method`` for agents. Raises ``Closed``."""

    @abstractmethod
    def _tasks(self, method: str) -> Engine | RemoteTasks:
        """Return the object that carries out ``method`` for tasks. Raises ``Closed``."""

    @abstractmethod
    def _consensus(self, method: str) -> Callable[[], Service]:
        """Return a function that finds the service. Locks and keys call it each time, to outlast a restart or fork."""

    def agents(
        self, capability: str | None = None, *, type: str | None = None, tag: str | None = None,
        namespace: str | None = None,
    ) -> builtins.list[AgentRecord]:  # fmt: skip
        """Return the agents of all nodes that match the given filters. This reads the local directory, and sends
        nothing.

        Agents on nodes that do not respond are marked ``stale``, and are left out after ten minutes.
        """
        return self._agents("agents").list(capability, type=type, tag=tag, namespace=namespace)

    @overload
    def call(
        self, capability: str, arguments: Any = None, *, timeout: float | timedelta | None = CALL_S,
        retries: int | None = None,
        stream: Literal[False] = False, version: str | None = None, tags: Sequence[str] = (),
        namespace: str = "default", agent: str | None = None, conversation: Conversation | None = None, key: str = "",
        returns: None = None,
    ) -> Coroutine[Any, Any, Any]: ...  # fmt: skip

    @overload
    def call[T](
        self, capability: str, arguments: Any = None, *, timeout: float | timedelta | None = CALL_S,
        retries: int | None = None,
        stream: Literal[False] = False, version: str | None = None, tags: Sequence[str] = (),
        namespace: str = "default", agent: str | None = None, conversation: Conversation | None = None, key: str = "",
        returns: type[T],
    ) -> Coroutine[Any, Any, T]: ...  # fmt: skip

    @overload
    def call(
        self, capability: str, arguments: Any = None, *, timeout: float | timedelta | None = CALL_S,
        retries: int | None = None,
        stream: Literal[False] = False, version: str | None = None, tags: Sequence[str] = (),
        namespace: str = "default", agent: str | None = None, conversation: Conversation | None = None, key: str = "",
        returns: Any,
    ) -> Coroutine[Any, Any, Any]: ...  # fmt: skip

    @overload
    def call[T](
        self, capability: str, arguments: Any = None, *, timeout: float | timedelta | None = CALL_S,
        retries: int | None = None,
        stream: Literal[True], version: str | None = None, tags: Sequence[str] = (), namespace: str = "default",
        agent: str | None = None, conversation: Conversation | None = None, key: str = "", returns: type[T],
    ) -> Answers[T]: ...  # fmt: skip

    @overload
    def call(
        self, capability: str, arguments: Any = None, *, timeout: float | timedelta | None = CALL_S,
        retries: int | None = None,
        stream: Literal[True], version: str | None = None, tags: Sequence[str] = (), namespace: str = "default",
        agent: str | None = None, conversation: Conversation | None = None, key: str = "", returns: Any = None,
    ) -> Answers: ...  # fmt: skip

    def call(
        self, capability: str, arguments: Any = None, *, timeout: float | timedelta | None = CALL_S,
        retries: int | None = None,
        stream: bool = False, version: str | None = None, tags: Sequence[str] = (), namespace: str = "default",
        agent: str | None = None, conversation: Conversation | None = None, key: str = "", returns: Any = None,
    ) -> Any:  # fmt: skip
        """Call an agent that offers ``capability``, on any node. Await the result.

        A provider that is full, unreachable or not ready is skipped, as long as the function did not run there.
        In a step of a task, the call waits while all providers are full. That counts for its ``timeout``.

        - ``arguments``: a dict by parameter name.
        - ``timeout``: the time limit in seconds, or None. In a ``once``, the default limits only the wait for a slot,
          and a call that has begun is awaited for an hour.
        - ``retries``: how often a call that may have run is repeated at another provider. The default is 2 if the
          capability is idempotent, else 0. It is never repeated after ``Fatal``.
        - ``stream``: return an async iterator over the items that the function yields.
        - ``version``: call only providers of this version.
        - ``tags``: prefer the providers that have most of these tags.
        - ``agent``: call only agents of this name. ``capability`` may then also name a function that was registered
          with ``@agent.on``.
        - ``conversation``: make this call a turn of that ``Conversation``.
        - ``key``: an idempotency key, as in ``request``. The call and its repeats go to the provider that the key
          selects, even if that is full or not ready, as long as the providers stay the same. The items of a stream are
          not stored, so a repeat of that runs the function again.
        - ``returns``: the type of the result, or of each item of a stream. The default is plain values.

        Raises ``NoProvider``, ``ProvidersBusy``, ``BodyInvalid`` (which names the field), ``HandlerFailed``,
        ``RequestTimeout``, ``AnswerLost`` and ``UnexpectedResult``.

        At most eight providers are tried. With ``key``, the result may have only 256 KiB.
        """
        return self._agents("call").call(
            capability, arguments, timeout=to_seconds(timeout), retries=retries, stream=stream, version=version,
            tags=tags, namespace=namespace, agent=agent, conversation=conversation, key=key, returns=returns,
        )  # fmt: skip

    @overload
    async def submit[T](
        self, name: Callable[..., Awaitable[T]], arguments: Any = None, *, key: str | None = None,
        namespace: str = "default", priority: Priority = "normal", ttl: float | timedelta | None = None,
        version: str | int | None = None, about: Any = None, delay: float | timedelta | None = None,
        at: datetime | None = None, agent: str | None = None, returns: None = None,
    ) -> TaskHandle[T]: ...  # fmt: skip

    @overload
    async def submit[T](
        self, name: Callable[..., T], arguments: Any = None, *, key: str | None = None,
        namespace: str = "default", priority: Priority = "normal", ttl: float | timedelta | None = None,
        version: str | int | None = None, about: Any = None, delay: float | timedelta | None = None,
        at: datetime | None = None, agent: str | None = None, returns: None = None,
    ) -> TaskHandle[T]: ...  # fmt: skip

    @overload
    async def submit[T](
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
        - ``delay``, ``at``: it starts after this many seconds, or at this time, which needs a time zone.
        - ``agent``: run it only on agents of this name.
        - ``returns``: the type of the result. The default is plain values.

        Raises ``KeyTaken``, ``TasksFull``, ``UnfitValue`` and ``KeepersUnreachable``.

        ``priority`` is "high", "normal" or "low", and decides which waiting task starts next.

        An empty ``key`` is usually a missing value, so it raises ``ValueError``.
        """
        return await self._tasks("submit").submit(
            name, arguments, key=key, namespace=namespace, priority=priority, ttl=ttl, version=version, about=about,
            delay=delay, at=at, agent=agent, returns=returns,
        )  # fmt: skip

    @overload
    def task[T](self, id: str, *, returns: type[T]) -> TaskHandle[T]: ...

    @overload
    def task(self, id: str, *, returns: Any = None) -> TaskHandle[Any]: ...

    def task(self, id: str, *, returns: Any = None) -> TaskHandle[Any]:
        """Return a handle for the task ``id``, wherever it was submitted or runs. This sends nothing, so its state is
        "unknown" until ``await task.refresh()``. ``returns`` is the type of the result."""
        return self._tasks("task").task(id, returns)

    async def tasks(
        self, *, state: State | None = None, name: str | None = None, namespace: str | None = None,
        since: float | timedelta | datetime | None = None, limit: int | None = None,
    ) -> TaskList:  # fmt: skip
        """Return the tasks of the mesh that match the given filters, the newest first.

        ``since``: only those that were submitted after this time, or within this many seconds. ``limit``: the most
        tasks to return. The result shows whether it is complete.
        """
        return await self._tasks("tasks").list(state=state, name=name, namespace=namespace, since=since, limit=limit)

    def lock(
        self, name: str, ttl: float | timedelta = 30.0, *, timeout: float | timedelta | None = None, value: Any = None
    ) -> Lock:
        """A lock that one caller in the whole mesh holds at a time: ``async with node.lock("deploy") as lease``.
        Callers get it in the order in which they have asked. It needs voters, or an etcd cluster.

        - ``ttl``: the lock is free this long after its holder has died. A holder that lives renews it.
        - ``timeout``: how long to wait for the lock, or for a majority. 0 tries once. The default waits for the lock
          without a limit, and for a majority 5 s.
        - ``value``: what others see in ``holder()``, such as an address.

        Acquiring it raises ``LockTimeout`` and ``NoQuorum``. Its block raises ``LeaseLost`` at its exit after a loss.
        """
        return self._lock("lock", name, ttl, timeout, value)

    def leader(
        self, name: str, ttl: float | timedelta = 10.0, *, timeout: float | timedelta | None = None, value: Any = None
    ) -> Lock:
        """Wait to become the one leader of ``name``: ``async with node.leader("scheduler") as term``.

        The next caller takes over at once when the leader leaves the block or stops, and after ``ttl`` when it dies.
        ``await node.leader(name).holder()`` returns who leads now. The arguments and errors are those of ``lock``, but
        a lock of the same name is another thing. Without a ``timeout`` it also waits through an outage of the voters.
        Its block ends without an error after a loss.
        """
        return self._lock("leader", name, ttl, timeout, value)

    def _lock(
        self, kind: Literal["lock", "leader"], name: str, ttl: float | timedelta, timeout: float | timedelta | None,
        value: Any,
    ) -> Lock:  # fmt: skip
        service = self._consensus(kind)
        from gossamer.mesh.extensions.agents.waiting import current_holder
        from gossamer.mesh.extensions.consensus.recipes.lock import Lock

        return Lock(service, kind, name, ttl, timeout, value, current_holder)

    def kv(self, name: str, *, values: Any = Any, timeout: float | timedelta = 5.0) -> KeyValues:
        """The linearizable keys ``name``. They need voters, or an etcd cluster.

        ``values``: the type of all values, such as a dataclass. The default is plain values. ``timeout``: how long
        each call waits for a majority.
        """
        service = self._consensus("kv")
        from gossamer.mesh.extensions.consensus.recipes.keys import KeyValues

        return KeyValues(service, name, values, timeout)
