"""The tasks of one node: submits them, finds them, coordinates some and runs some."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from msgspec import Raw
from msgspec.structs import replace

from mesh.consensus.extension import ConsensusExtension
from mesh.core.extension import Context
from mesh.core.node import CoreNode
from mesh.storage.records.records import Records
from mesh.storage.records.wire import Config
from mesh.trust.policy import WRITE_RECORDS, Need
from mesh.work.agents.directory import Directory
from mesh.work.agents.runner import Runner
from mesh.work.tasks.api.handle import TaskHandle
from mesh.work.tasks.execution.children import cancel_children
from mesh.work.tasks.execution.worker import Worker
from mesh.work.tasks.journal import values
from mesh.work.tasks.journal.audit_entries import caller_fields
from mesh.work.tasks.journal.entries import Submitted
from mesh.work.tasks.journal.errors import KeyTaken
from mesh.work.tasks.journal.status import Status
from mesh.work.tasks.journal.submission import Plan, Submission, prepare
from mesh.work.tasks.journal.wire import id_of
from mesh.work.tasks.scheduling.assigner import Assigner
from mesh.work.tasks.scheduling.metrics import TaskMetrics
from mesh.work.tasks.scheduling.pending_count import PendingCount
from mesh.work.tasks.scheduling.reasons import Reasons
from mesh.work.tasks.scheduling.schedule import Schedule
from mesh.work.tasks.store import forwarding
from mesh.work.tasks.store.listing import TaskList, list_tasks
from mesh.work.tasks.store.store import TaskStore

if TYPE_CHECKING:
    from mesh.work.tasks.store.key_registry import KeyRegistry

CLOCK_S = 0.5  # how long a task without `delay`, `at` or `ttl` waits for the shared clock; a guess, above a round trip


class Engine(Reasons):
    """Each private namespace has an engine of its own, to which this one passes its tasks: ``engine_of`` returns that
    of a context."""

    def __init__(
        self,
        node: CoreNode,
        context: Context,
        records: Records,
        directory: Directory,
        metrics: TaskMetrics,
        engine_of: Callable[[Context], Engine],
    ) -> None:
        super().__init__(context.is_present, directory.records, context.now_ms)
        self._node, self._context, self.metrics = node, context, metrics
        self.readers: dict[str, Any] = {}  # of clients: see ``client_requests``
        self.spawn, self.name, self.now_ms = context.spawn, node.name, records.clock.now_ms
        self.is_running = True
        self._rng = context.rng("tasks")
        self.store = TaskStore(node, context, records, lambda each: engine_of(each).store)
        self._engine_of = engine_of
        self.worker = Worker(node, context, self)
        self.assigner = Assigner(node, context, self.store, directory, self.cancel_children, metrics)
        self.pending = PendingCount(context, records.members, self.assigner.queue.by_namespace.__getitem__)
        self.delayed = PendingCount(
            context, records.members, lambda namespace: self.assigner.delayed()[namespace], is_delayed=True
        )
        self._assigning = context.spawn(self.assigner.run(), "tasks")
        self._schedules: dict[Any, str] = {}  # the namespace of each
        self._directory = directory
        self._registry: KeyRegistry | None = None

    def within(self, namespace: str) -> Engine:
        """The engine for the tasks of that namespace. Raises ``AccessDenied``."""
        context = self._context.within(namespace)
        return self if context is self._context else self._engine_of(context)

    def serves(self, namespace: str) -> bool:
        """Whether that is this one."""
        return self._context.namespace == (namespace if self._context.is_private(namespace) else None)

    def add(self, runner: Runner) -> None:
        """Run the tasks of an agent here, and submit those that have a schedule."""
        for each in self.worker.add(runner):
            if each.cron is not None:
                schedule = Schedule(self._context, self.store.records.clock, runner.agent.namespace, each, self)
                self._schedules[self.spawn(schedule.run(), f"schedule of {each.name}")] = runner.agent.namespace

    def remove(self, namespace: str) -> None:
        """Undo ``add`` for the agents of a namespace: it has become private, or this node is revoked."""
        self.worker.remove(namespace)
        for each in [each for each, its in self._schedules.items() if its == namespace]:
            each.cancel()
            del self._schedules[each]

    def drain(self) -> None:
        """Let other nodes continue the tasks that run here."""
        self.worker.drain()

    async def stop(self, grace_s: float) -> None:
        """Begin nothing new, let running steps finish within ``grace_s``, and release the tasks that run here."""
        for each in self._schedules:
            each.cancel()
        await self.worker.stop(grace_s)

    def close(self) -> None:
        """The node stops."""
        self.is_running = False
        for each in (self._assigning, *self._schedules):
            each.cancel()
        self.assigner.close()
        self.worker.close()
        self.store.close()

    def require_right(self, namespace: str) -> None:
        """Raises ``AccessDenied`` if this node may not read that namespace."""
        self._context.within(namespace)

    def new_id(self) -> str:
        """One that no other task or command has."""
        return f"{self._rng.getrandbits(80):020x}"

    async def submit(self, name: str | Callable[..., Any], arguments: Any, **options: Any) -> TaskHandle:
        """A task that a majority of its keepers has on disk. ``options``: those of ``submission.prepare``."""
        return await self.create(*prepare(name, arguments, **options))

    @property
    def is_for_reader(self) -> bool:
        """Whether this node, or the caller for which it acts now, has no right to write records."""
        if (guard := self._context.guard) is None:
            return False
        return not all(self._context.allows(each, WRITE_RECORDS) for each in (self._context.id, guard.actor))

    def admit(self, submission: Submission, id: str) -> None:
        """Count a task that is about to be created. Raises ``TasksFull``."""
        if submission.delay_ms or submission.start_ms is not None:
            self.delayed.check(submission.namespace, id)
        self.pending.check(submission.namespace, id)

    async def create(
        self, submission: Submission, returns: Any = None, *, is_first: bool = False, is_admitted: bool = False,
        keepers: tuple[bytes, ...] = (), unread: bool = False,
    ) -> TaskHandle:  # fmt: skip
        """Store a task on a majority of its keepers. With a key or a given id, this may be repeated on any node.

        ``is_first``: the given id was never sent before, so no member that is down can have it. ``is_admitted``:
        ``admit`` was called for it. ``keepers``: instead of the usual ones. ``unread``: the handle of a new task leaves
        its journal to the caller. Raises ``KeyTaken``, ``TasksFull``, ``UnfitValue`` and ``KeepersUnreachable``.
        """
        if self._context.trust is not None:
            await self._context.wait_for_mesh()  # the first member may bring the news that the namespace is private
        if (engine := self.within(submission.namespace)) is not self:
            return await engine.create(submission, returns, is_first=is_first, unread=unread)
        name, namespace, key = submission.name, submission.namespace, submission.key
        if (guard := self._context.guard) is not None:
            guard.require(Need("task", name, namespace))
            if not self._context.allows(self._context.id, WRITE_RECORDS):
                return await self._forward(submission, returns, is_first)
            if self.is_for_reader:
                submission = forwarding.confined(submission, str(guard.actor))
        id = (submission.id or self.new_id()) if key is None else id_of(namespace, name, key)
        if not is_admitted:
            self.admit(submission, id)
        if (plan := submission.plan) is not None:
            at_ms, start_ms, until_ms = plan.at_ms, plan.start_ms, plan.until_ms
        else:
            at_ms, start_ms, until_ms = await self._times(submission)
        entry = Submitted(
            name=name,
            namespace=namespace,
            stored=Raw(submission.stored),
            at_ms=at_ms,
            by=submission.by or self.name,
            priority=submission.priority,
            version=submission.version,
            until_ms=until_ms,
            stored_about=Raw(submission.stored_about),
            ttl_ms=submission.ttl_ms,
            fingerprint=submission.fingerprint,
            start_ms=start_ms,
            agent=submission.agent,
            parent=submission.parent,
            trace=submission.trace,
            caller=None if guard is None else guard.caller,
        )
        source, copies, is_new = await self.store.create(
            id,
            entry,
            is_unique=key is not None or (submission.id is not None and plan is None),
            place=None if plan is None else plan.place,
            is_scheduled=(submission.at_ms is not None and not submission.is_made_up) or (is_first and key is None),
            registry=self._registry_for(submission),
            keepers=keepers,
        )
        if is_new:
            self.metrics.submitted.add()
            self.store.audit.record(
                "task.submitted",
                task=id,
                name=name,
                namespace=namespace,
                by=entry.by,
                **caller_fields(self.store.audit),
            )
        handle: TaskHandle = TaskHandle(self, id, source, copies, returns)
        if not (unread and is_new):
            await handle.read_on()
        if key is not None and not is_new:
            found = handle.known.task
            if None not in (submission.agent, found.agent) and submission.agent != found.agent:
                raise KeyTaken(key, id, "another agent")
            if submission.fingerprint != found.fingerprint and (
                found.fingerprint
                or values.fingerprint(values.decode(submission.stored))
                != values.fingerprint(values.decode(await source.load(found.stored)))
            ):
                raise KeyTaken(key, id)
        return handle

    async def _forward(self, submission: Submission, returns: Any, is_first: bool) -> TaskHandle:
        named = replace(submission, id=submission.id or self.new_id(), by=submission.by or self.name)
        id, copies = await forwarding.forward(self._context, forwarding.Submit(named, is_first or not submission.id))
        handle: TaskHandle = TaskHandle(self, id, await self.store.find(id), copies, returns)
        await handle.read_on()
        return handle

    def agents_for(self, namespace: str, name: str) -> set[str]:
        """The names of the agents that offer a task."""
        agents = (each for each in self._directory.records() if each.namespace == namespace)
        return {each.name for each in agents if any(offer.name == name for offer in each.tasks)}

    def _registry_for(self, submission: Submission) -> KeyRegistry | None:
        """Where its key is registered: in a mesh with consensus, unless the task is known not to be exclusive."""
        if submission.key is None or not ((door := ConsensusExtension.of(self._node)).url or door.is_founded):
            return None
        agents = (each for each in self._directory.records() if each.namespace == submission.namespace)
        known = {offer.exclusive for each in agents for offer in each.tasks if offer.name == submission.name}
        if {*known, submission.is_exclusive} - {None} == {False}:
            return None
        if self._registry is None:
            from mesh.consensus.coordination import CoordinationExtension
            from mesh.work.tasks.store.key_registry import KeyRegistry

            backend = CoordinationExtension.of(self._node).service.backend
            self._registry = KeyRegistry(self._context, self.store.records, backend, self._rough_now_ms)
        return self._registry

    async def plan(self, submission: Submission) -> Plan:
        """Decide where and when, without creating anything. The submission has a key or an id."""
        name, namespace, key = submission.name, submission.namespace, submission.key
        at_ms, start_ms, until_ms = await self._times(submission)
        id = submission.id or "" if key is None else id_of(namespace, name, key)
        return Plan(self.store.records.place(id), at_ms, start_ms, until_ms)

    async def _times(self, submission: Submission) -> tuple[int, int | None, int | None]:
        """When it was submitted, when it may start, and when it expires, by the shared clock."""
        await self._context.wait_for_mesh()
        is_timed = submission.ttl_ms or submission.delay_ms or submission.start_ms is not None
        now_ms = await (self.now_ms() if is_timed else self._rough_now_ms())
        start_ms = max(now_ms + submission.delay_ms, submission.start_ms or 0)
        at_ms = now_ms if submission.at_ms is None else submission.at_ms
        until_ms = start_ms + submission.ttl_ms if submission.ttl_ms else None
        return at_ms, start_ms if start_ms > now_ms else None, until_ms

    async def _rough_now_ms(self) -> int:
        """For a time that only lists and the order of the queue use: this node's own, if the others are slow."""
        if self.store.records.clock.is_fresh:
            return await self.now_ms()
        try:
            async with asyncio.timeout(CLOCK_S):
                return await self.now_ms()
        except TimeoutError:
            return self._context.now_ms()

    def task(self, id: str, returns: Any = None) -> TaskHandle:
        """The task of that id, wherever it is."""
        return TaskHandle(self, id, returns=returns)

    async def cancel_children(self, parent: Status) -> None:
        """Cancel the open children of a task that is about to end, unless they are detached."""
        await cancel_children(self, parent)

    def are_cut_off(self, keepers: tuple[bytes, ...]) -> bool:
        """Whether a majority of these members may hold a record behind a cut."""
        members = self.store.records.members
        missing = [members.peer(each) for each in members.missing(Config(keepers)) if not members.is_retired(each)]
        return any(each is not None and not each.is_present and each.cause == "timeout" for each in missing)

    async def list(self, **filters: Any) -> TaskList:
        """The tasks that match, the newest first."""
        return await list_tasks(self.store, self._node.members, self._state, **filters)
