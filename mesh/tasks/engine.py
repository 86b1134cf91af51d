"""The tasks of one node: submits them, finds them, coordinates some and runs some."""

from __future__ import annotations

import builtins
from collections.abc import Callable
from typing import Any

from msgspec import Raw

from mesh.agents.directory import Directory
from mesh.agents.records import check_word
from mesh.agents.runner import Runner
from mesh.agents.values.fields import has_fields
from mesh.core.extension import Context
from mesh.core.node import CoreNode
from mesh.keepers.base import Records as Format2Records
from mesh.records.records import Records
from mesh.tasks import values
from mesh.tasks.assigner import Assigner, node_id
from mesh.tasks.entries import PRIORITIES, Priority, Submitted
from mesh.tasks.errors import KeyTaken
from mesh.tasks.handle import TaskHandle
from mesh.tasks.listing import TaskList, list_tasks
from mesh.tasks.operations import encoded
from mesh.tasks.pending_count import PendingCount
from mesh.tasks.schedule import Schedule
from mesh.tasks.status import ENDED, State, Status
from mesh.tasks.store import TaskStore
from mesh.tasks.wire import id_of
from mesh.tasks.worker import Worker

TTL_MAX_S = 1e11  # 3,000 years: a longer time is as long


class Engine:
    """``old`` returns the records of format 2."""

    def __init__(
        self,
        node: CoreNode,
        context: Context,
        records: Records,
        directory: Directory,
        old: Callable[[], Format2Records],
    ) -> None:
        self._node, self._context, self._directory = node, context, directory
        self.spawn, self.name, self.now_ms = context.spawn, node.name, records.clock.now_ms
        self.is_running = True
        self._rng = context.rng("tasks")
        self.store = TaskStore(node, context, records, directory, old)
        self.worker = Worker(node, context, self.store)
        self.assigner = Assigner(node, context, self.store, directory)
        self._pending = PendingCount(node, context, records.members, self.assigner.queue.by_namespace.__getitem__)
        self._assigning = context.spawn(self.assigner.run(), "tasks")
        metrics, queue = context.metrics, self.assigner.queue
        self._submitted = metrics.counter("tasks_submitted_total", "Tasks that were submitted on this node.")
        metrics.gauge("tasks_owned", "Tasks that run or wait on this node.", lambda: len(self.worker.runs))
        metrics.gauge(
            "tasks_pending", "Tasks that wait for an agent, of those that this node coordinates.",
            lambda: sum(queue.by_namespace.values()),
        )  # fmt: skip
        self._schedules: builtins.list[Any] = []

    def add(self, runner: Runner) -> None:
        """Run the tasks of an agent here, and submit those that have a schedule."""
        self.worker.add(runner)
        for each in runner.agent.tasks:
            if each.cron is not None:
                schedule = Schedule(self._node, self.store.records.clock, runner.agent.namespace, each, self)
                self._schedules.append(self.spawn(schedule.run(), f"schedule of {each.name}"))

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

    def new_id(self) -> str:
        """One that no other task or command has."""
        return f"{self._rng.getrandbits(80):020x}"

    async def submit(
        self,
        name: str,
        arguments: Any,
        *,
        key: str | None = None,
        namespace: str = "default",
        priority: Priority = "normal",
        ttl: float | None = None,
        version: str | int | None = None,
        at_ms: int | None = None,
        by: str = "",
        about: Any = None,
    ) -> TaskHandle:
        """A task that a majority of its keepers has on disk."""
        check_word("task", name)
        check_word("namespace", namespace)
        if priority not in PRIORITIES:
            raise ValueError(f"a priority is one of {', '.join(PRIORITIES)}, not {priority!r}")
        if ttl is not None and not ttl > 0:
            raise ValueError(f"ttl is a number of seconds above 0, or None, not {ttl!r}")
        if key is not None and not isinstance(key, str):
            raise TypeError(f"a key is a str, not {key!r:.80}")
        if version is not None and len(str(version)) > 64:
            raise ValueError(f"a version has at most 64 characters, not {version!r:.80}")
        stored, stored_about = encoded(arguments, "the arguments"), encoded(about, "`about`")
        for each in arguments.values() if isinstance(arguments, dict) else (arguments,):
            if has_fields(type(each)):  # a model may leave out a field, or change it again when it is read
                encoded(each, "the arguments", type(each))
        fingerprint = b"" if key is None else values.fingerprint(arguments)
        id, ttl_ms = self.new_id() if key is None else id_of(namespace, name, key), 0
        self._pending.check(namespace, id)
        if ttl is not None:
            await self._context.wait_for_mesh()
            ttl_ms = max(1, round(min(ttl, TTL_MAX_S) * 1000))
        entry = Submitted(
            name=name,
            namespace=namespace,
            stored=Raw(stored),
            at_ms=self._context.now_ms() if at_ms is None else at_ms,
            by=by or self.name,
            priority=PRIORITIES[priority],
            version=None if version is None else str(version) or None,
            until_ms=await self.now_ms() + ttl_ms if ttl_ms else None,
            stored_about=Raw(stored_about),
            ttl_ms=ttl_ms,
            fingerprint=fingerprint,
        )
        source, copies, is_new = await self.store.create(
            id, entry, is_unique=key is not None, is_scheduled=at_ms is not None
        )
        self._submitted.add()
        handle = TaskHandle(self, id, source, copies)
        await handle.read_on()
        if key is not None and not is_new:
            found = handle.known.task
            if fingerprint != found.fingerprint and (
                found.fingerprint
                or values.fingerprint(values.decode(stored))
                != values.fingerprint(values.decode(await source.load(found.stored)))
            ):
                raise KeyTaken(key, id)
        return handle

    def task(self, id: str) -> TaskHandle:
        """The task of that id, wherever it is."""
        return TaskHandle(self, id)

    async def list(self, **filters: Any) -> TaskList:
        """The tasks that match, the newest first."""
        return await list_tasks(self.store, self._node.members, self._state, **filters)

    # -- in words ----------------------------------------------------------------------------------------------------

    def state_of(self, status: Status) -> State:
        """Its state, with what this node knows of its owner."""
        return self._state(status.state, status.epoch[1], status.state == "pending")

    def _state(self, state: State, owner: str, is_released: bool) -> State:
        if not owner or state in ENDED or is_released or state == "paused" or self._context.is_present(node_id(owner)):
            return state
        return "recovering"

    def reason_of(self, status: Status, missing: builtins.list[str]) -> str:
        """Why it makes no progress now. ``missing``: the keepers that it needs for a majority."""
        reason = self._reason(status)
        if not missing or (status.is_over and not status.is_provisional):
            return reason
        what = (
            "its end is provisional until it reaches" if status.is_over else "a `once`, an answer or a cancel waits for"
        )
        return "; ".join(filter(None, (reason, f"{what} a majority of its keepers: {', '.join(missing)}")))

    def _reason(self, status: Status) -> str:
        request = status.request
        match state := self.state_of(status):
            case "created":
                return "its keepers were not asked yet"
            case "waiting_input":
                return f"it waits for an answer to {', '.join(repr(each.name) for each in status.open_questions)}"
            case "paused" | "pending" | "recovering" if request.do == "pause":
                return f"it was paused by {request.by}" if request.by else "it was paused"
            case "scheduled":
                return "it sleeps"
            case "retrying":
                return f"an attempt failed, and the next one begins soon: {status.attempts[-1].error}"
            case "pending" if status.released is not None and status.released.next_ms is not None:
                return status.left
            case "recovering" | "pending":
                cause = "its node was restarted" if status.is_orphaned else "its node does not answer"
                return (f"{cause}, and " if state == "recovering" else "") + self._why_pending(status)
        return ""

    def _why_pending(self, status: Status) -> str:
        task, version = status.task, status.version
        named = [
            (each, offer)
            for each in self._directory.records()
            for offer in each.tasks
            if (each.namespace, offer.name) == (task.namespace, task.name)
        ]
        if not named:
            return f"no agent offers the task {task.name!r} in the namespace {task.namespace!r}"
        fit = [each for each, offer in named if offer.version == (version or "") or not (version or status.starts)]
        if not fit and version is None:
            return f"it began without a version, and no agent offers the task {task.name!r} without one"
        if not fit:
            return f"no agent offers version {version} of the task {task.name!r}"
        if not any(each.is_callable and not each.stale for each in fit):
            states = ", ".join(dict.fromkeys(each.state if each.ready else "not ready" for each in fit))
            return f"no agent that offers it takes tasks now: {states}"
        return "the agents that offer it are full, or about to begin it"
