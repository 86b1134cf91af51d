"""The agents of a node: ``node.add()``, ``node.call()``, ``node.task()`` and related calls."""

from __future__ import annotations

import builtins
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Literal, cast, overload

from crdt import Map
from gossamer.moved import warn_renamed
from mesh.errors import Closed
from mesh.extension import Context
from mesh.handles import SharedState
from mesh.messaging.content.received import Request
from mesh.quota_service import QuotaService
from mesh.runtime import Runtime

if TYPE_CHECKING:
    from mesh.agents.agent import Agent
    from mesh.agents.caller import Answers, Selector
    from mesh.agents.conversation import Conversation
    from mesh.agents.host import Host
    from mesh.agents.namespace import Namespace
    from mesh.agents.records import AgentRecord
    from mesh.keepers.blobs import Blobs
    from mesh.keepers.lazy import Archives
    from mesh.node import Node
    from mesh.records.records import Records
    from mesh.tasks.entries import Priority
    from mesh.tasks.handle import TaskHandle
    from mesh.tasks.listing import TaskList
    from mesh.tasks.tasks import Tasks

CALL_S = 30.0
HAND_OVER_S = 60.0  # at most, after the grace period; it ends sooner when nothing moves
RECORDS, RECORDS_STORE = "mesh/records/3", "mesh.records.3"  # as in ``mesh.records.wire``, which is imported late
ARCHIVES = ("records", "blobs")  # what some members keep for all


class AgentsApi(SharedState):
    """Agents of this node, and calls by capability."""

    _runtime: Runtime | None
    _context: Context
    _quota_service: QuotaService
    _task_engine: Tasks

    def __init__(self) -> None:
        self._added: builtins.list[Agent] = []
        self._host: Host | None = None
        self._keepers: Archives | None = None
        self._records: Records | None = None

    def add(self, agent: Agent) -> Agent:
        """Run ``agent`` on this node, so that every member can call it, and return it.

        If the node is not running yet, the agent starts with it.
        """
        if agent not in self._added:
            if self._runtime is not None:
                self._hosting("node.add()").add(agent)
            self._added.append(agent)
        return agent

    def agents(
        self, capability: str | None = None, *, type: str | None = None, tag: str | None = None,
        namespace: str | None = None,
    ) -> builtins.list[AgentRecord]:  # fmt: skip
        """Return the agents of all nodes that match the given filters. This reads the local directory, and sends
        nothing.

        Agents on nodes that do not respond are marked ``stale``, and are left out after ten minutes.
        """
        return [
            each
            for each in self._hosting("node.agents()").directory.records()
            if (capability is None or capability in each.capabilities)
            and (type is None or each.type == type)
            and (tag is None or tag in each.tags or any(tag in offer.tags for offer in each.capabilities.values()))
            and (namespace is None or each.namespace == namespace)
        ]

    @overload
    def call(
        self, capability: str, arguments: Any = None, *, timeout: float | None = CALL_S, retries: int | None = None,
        stream: Literal[False] = False, version: str | None = None, tags: Sequence[str] = (),
        namespace: str = "default", agent: str | None = None, conversation: Conversation | None = None, key: str = "",
    ) -> Awaitable[Any]: ...  # fmt: skip

    @overload
    def call(
        self, capability: str, arguments: Any = None, *, timeout: float | None = CALL_S, retries: int | None = None,
        stream: Literal[True], version: str | None = None, tags: Sequence[str] = (), namespace: str = "default",
        agent: str | None = None, conversation: Conversation | None = None, key: str = "",
    ) -> Answers: ...  # fmt: skip

    def call(
        self, capability: str, arguments: Any = None, *, timeout: float | None = CALL_S, retries: int | None = None,
        stream: bool = False, version: str | None = None, tags: Sequence[str] = (), namespace: str = "default",
        agent: str | None = None, conversation: Conversation | None = None, key: str = "",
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

        Raises ``NoProvider``, ``ProvidersBusy``, ``BodyInvalid`` (which names the field), ``HandlerFailed``,
        ``RequestTimeout`` and ``AnswerLost``.
        """
        caller = self._hosting("node.call()").caller
        selector = _selector(capability, namespace, version, tags, conversation, agent)
        if stream:
            return caller.stream(selector, arguments)
        return caller.call(selector, arguments, timeout=timeout, retries=retries, key=key)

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
        from mesh.agents.parallel_map import ParallelMap

        selector = _selector(capability, namespace, None, (), None)
        caller = self._hosting("node.call_each()").caller
        work = ParallelMap(
            caller, selector, list(items), batch=batch, timeout=timeout, retries=retries, progress=progress
        )
        return work.run()

    async def submit(
        self, name: str, arguments: Any = None, *, key: str | None = None, namespace: str = "default",
        priority: Priority = "normal", ttl: float | None = None, version: str | int | None = None, about: Any = None,
    ) -> TaskHandle:  # fmt: skip
        """Submit the task ``name``, and return its handle.

        When this returns, a majority of the task's keepers has it on disk; ``task.copies`` counts them. A node that has
        just started first waits for the mesh.

        - ``arguments``: a dict by parameter name.
        - ``key``: an idempotency key. Submitting again with the same key, on any node, returns the same task.
        - ``ttl``: the task fails unless an agent starts it within this many seconds.
        - ``version``: run it only on agents with this version.
        - ``about``: a small value that is stored with the task.

        Raises ``KeyTaken``, ``TasksFull``, ``UnfitValue`` and ``KeepersUnreachable``.
        """
        return await self._tasks("node.submit()").submit(
            name, arguments, key=key, namespace=namespace, priority=priority, ttl=ttl, version=version, about=about
        )

    def task(self, id: str) -> TaskHandle:
        """Return a handle for the task ``id``, wherever it was submitted or runs."""
        return self._tasks("node.task()").task(id)

    async def tasks(self) -> TaskList:
        """Return all tasks of the mesh, the newest first. ``silent`` of the result lists members that did not reply."""
        return await self._tasks("node.tasks()").list()

    def _tasks(self, what: str) -> Tasks:
        self._hosting(what)
        return self._task_engine

    def namespace(self, name: str = "default") -> Namespace:
        """Return the namespace ``name``: separate names for the agents, topics, spaces and quotas of one team."""
        from mesh.agents.namespace import Namespace

        self._running("node.namespace()")
        return Namespace(self, name, self._quota_service.quotas)  # type: ignore[arg-type]

    def explain_call(
        self, capability: str, *, version: str | None = None, tags: Sequence[str] = (), namespace: str = "default"
    ) -> builtins.list[dict[str, Any]]:
        """Return the providers that ``call`` would try, the best first. Each row has the parts of the provider's score,
        or the reason why it would be skipped."""
        selector = _selector(capability, namespace, version, tags, None)
        return self._hosting("node.explain_call()").caller.explain(selector)

    def _hosting(self, what: str) -> Host:
        self._running(what)
        if self._host is None:
            from mesh.agents.host import Host
            from mesh.tasks.tasks import Tasks

            node, context = cast("Node", self), self._context
            host = self._host = Host(node, context)
            host.tasks = self._task_engine = Tasks(
                node, context, self._recording(what), host.directory, lambda: self._archives(what).records
            )
        return self._host

    def _recording(self, what: str) -> Records:
        """The records of tasks."""
        self._running(what)
        if self._records is None:
            from mesh.records.records import Records

            old = self.store("mesh.records")
            self._records = Records(cast("Node", self), self._context, lambda: not old.is_empty)
            self._records.on_change.add(self._on_task)
        return self._records

    def _archives(self, what: str) -> Archives:
        """Return the archives of records and blobs, and create them at first use."""
        self._running(what)
        if self._keepers is None:
            from mesh.keepers.lazy import Archives

            node = cast("Node", self)
            self._keepers = Archives(node, self._context, node._config.state.blob_bytes_max)
            self._keepers.records.on_first("task", self._on_old_task)
        return self._keepers

    @property
    def blobs(self) -> Blobs:
        """Storage for large data, which a few members keep and all can read: ``ref = await node.blobs.put(data)``."""
        return self._archives("node.blobs").blobs

    def _on_task(self, _: str) -> None:
        """This node keeps a task: it may have to find an agent for it."""
        if self._host is None and self._runtime is not None:
            self._hosting("a task")

    def _on_old_task(self) -> None:
        """The same for a task in a record of format 2."""
        if self._runtime is not None:
            self._tasks("a task").assigner.watch_old(self._archives("a task").records)

    def _begin_hosting(self, context: Context) -> None:
        """The node runs: its agents start, and it keeps what it kept before."""
        self._context = context
        self._quota_service = QuotaService(cast("Node", self), context)
        for name in ARCHIVES:
            cast("Node", self).on(f"mesh/{name}")(self._keeper_of(name))
            if not self.store(f"mesh.{name}").is_empty:
                self._archives("node.start()").archive(name)
        cast("Node", self).on(RECORDS)(self._answer_for_records)
        if not self.store(RECORDS_STORE).is_empty:
            self._recording("node.start()")
        for agent in self._added:
            self._hosting("node.add()").add(agent)

    async def _answer_for_records(self, request: Request[bytes]) -> bytes:
        with suppress(Closed):
            return await self._recording("a keeper").answer(request)
        return b""  # this node stops, as the asker sees soon

    def _keeper_of(self, name: str) -> Callable[[Request[bytes]], Awaitable[bytes]]:
        """Return the handler of requests to an archive. It imports the archive at the first request."""

        async def answer(request: Request[bytes]) -> bytes:
            with suppress(Closed):
                return await self._archives(name).answer(name, request)
            return b""  # this node ends, as the asker sees soon

        return answer

    async def _hand_over(self, grace_s: float) -> None:
        """The node is about to stop, and still answers: let running steps finish, and give what it holds to the members
        that stay."""
        if self._records is not None or self._keepers is not None:
            self._context.announce("stopping")
        if self._host is not None:
            await self._task_engine.stop(grace_s)
        deadline = self._context.clock() + HAND_OVER_S
        if self._records is not None:
            await self._records.repair.hand_over(deadline)
        if self._keepers is not None:
            await self._keepers.hand_over(deadline - self._context.clock())
        await self._quota_service.hand_over()

    def _end_hosting(self) -> None:
        """The node is about to stop."""
        self._quota_service.close()
        host, self._host = self._host, None
        if host is not None:
            self._task_engine.close()
            host.close()
        records, self._records = self._records, None
        if records is not None:
            records.close()
        keepers, self._keepers = self._keepers, None
        if keepers is not None:
            keepers.close()


def _selector(
    capability: str, namespace: str, version: str | None, tags: Sequence[str], conversation: Conversation | None,
    agent: str | None = None,
) -> Selector:  # fmt: skip
    from mesh.agents.caller import Selector

    return Selector(
        capability=capability, agent=agent, namespace=namespace, version=version, tags=tags, conversation=conversation
    )  # fmt: skip
