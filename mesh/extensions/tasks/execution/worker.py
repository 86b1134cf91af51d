"""Runs the tasks that this node has accepted, as many as its agents have slots for."""

import asyncio
import operator
from contextlib import suppress
from contextvars import Context as Variables
from contextvars import copy_context
from functools import partial
from typing import Any, NamedTuple

import msgspec

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.metrics import EMPTY, Fill
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.runner import Runner
from gossamer.mesh.extensions.agents.task_function import TaskFunction, choose
from gossamer.mesh.extensions.records.wire import Header, decode_row
from gossamer.mesh.extensions.tasks.execution.children import EngineAccess
from gossamer.mesh.extensions.tasks.execution.ownership import ONCE_S, Ownership
from gossamer.mesh.extensions.tasks.execution.run import TaskRun
from gossamer.mesh.extensions.tasks.execution.running_steps import running_steps
from gossamer.mesh.extensions.tasks.execution.takeover import Quarantine
from gossamer.mesh.extensions.tasks.journal import failures
from gossamer.mesh.extensions.tasks.journal.entries import Ended, LateResult, StepCompleted
from gossamer.mesh.extensions.tasks.journal.interface import TaskJournal
from gossamer.mesh.extensions.tasks.journal.wire import (
    FREE,
    HELD,
    OFFER,
    RUNNING,
    Free,
    Offer,
    Offers,
    RunningStep,
    Taken,
)
from gossamer.mesh.extensions.tasks.scheduling.slots import Slots
from gossamer.mesh.extensions.tasks.store.key_settlement import KeySettlement
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.base import Timer
from gossamer.transport.identity import NodeId

GATHER_S = 0.002  # slots that become free within this time are one message
ANSWER_S = 1.0  # how long a coordinator may take to confirm that message
JUST_DOWN_S = 1.0  # the runs have already reacted to a member that has been down for longer
OFFER_S = 0.05  # an offer comes within this time (guess: a round trip through the mesh)
SETTLE_S = 0.02  # changes of members often come together
RELEASE_S = 2.0  # a node that stops waits this long for the next of its releases to be written
LATE_WRITE_S = 30.0  # the node has just reached the keepers, since it has learned of the new owner from them

log = escaping_logger("gossamer.tasks")


class _TaskName(NamedTuple):
    namespace: str
    agent: str
    task: str


class _Version(NamedTuple):
    """One version of the function of a task."""

    function: TaskFunction
    slots: Slots
    variables: Variables  # each run gets a copy, whichever code has led to its offer


class Worker:
    """Accepts the offers of coordinators, and holds a ``TaskRun`` for each task that this node owns."""

    def __init__(self, node: CoreNode, context: Context, engine: EngineAccess) -> None:
        self._node = node
        self._context = context
        self._engine = engine
        self._store = engine.store
        self._me = str(node.id)
        self._is_simulated = context.is_simulated
        self._rng = context.rng("step backoff")
        self._functions: dict[_TaskName, dict[str | None, _Version]] = {}
        self.runs: dict[str, TaskRun] = {}  # by the key of the record
        self._spawned: dict[str, Any] = {}  # the background work of each run, by the same key
        self._outliving: dict[Ownership, None] = {}  # of runs that have ended before a ``once`` or a thread of theirs
        self._waiting: dict[NodeId, Offers] = {}  # tasks that found no slot, by their coordinator
        self._quarantine = Quarantine(context)
        self._offer_received = asyncio.Event()
        self._run_ended = asyncio.Event()
        self._first_variables: Variables | None = None  # with which the first agent was added
        self._is_announcing = False
        self._is_stopping = False
        self._members_timer: Timer | None = None
        self._unsubscribe = context.on_members(self._on_members)
        context.serve(OFFER, self._on_offer)
        context.serve(HELD, self._on_held)
        context.serve(RUNNING, self._on_running)

    def add(self, runner: Runner) -> list[TaskFunction]:
        """Run the tasks of this agent too, and return those that are new here."""
        agent = runner.agent
        runner.on_free_slot = []
        new_functions: list[TaskFunction] = []
        variables = self._variables_for_agent()
        for function in agent.tasks:
            versions = self._functions.setdefault(_TaskName(agent.namespace, agent.name, function.name), {})
            if function.version not in versions:
                # Prometheus misses the first run unless it has seen the counters at zero.
                self._engine.metrics.functions.of(agent.namespace, function.name)
                slots = Slots(runner, function.name, function.limit, self._announce_soon)
                versions[function.version] = _Version(function, slots, variables)
                new_functions.append(function)
            runner.on_free_slot.append(versions[function.version].slots.offer)
        return new_functions

    def _variables_for_agent(self) -> Variables:
        """Return the current context variables. Those that are not set keep their values from the first agent."""
        current = copy_context()
        if self._first_variables is None:
            self._first_variables = current
        variables = self._first_variables.copy()
        for variable, value in current.items():
            variables.run(variable.set, value)
        return variables

    def remove(self, namespace: str) -> None:
        """Take no more tasks of that namespace, and release those that run here."""
        self._functions = {name: versions for name, versions in self._functions.items() if name.namespace != namespace}
        for run in [*self.runs.values()]:
            if run.offer.namespace == namespace:
                run.abort()

    # -- offers ------------------------------------------------------------------------------------------------------

    async def _on_offer(self, request: Request[Any]) -> Any:
        """Take as many of a coordinator's tasks as there are slots for, and answer with ``Taken``."""
        message = msgspec.convert(request.body, Offers)
        self._waiting.pop(request.sender, None)
        if message.waiting:
            self._waiting[request.sender] = Offers([], message.waiting, message.takeovers)
        self._offer_received.set()
        is_own = request.sender == self._node.id
        taken = []
        for offer in message.offers:
            # An offer is repeated if its answer was lost, or by a new coordinator. That must not start a second run.
            if offer.id in self.runs or self._take(offer, is_own=is_own):
                taken.append(offer.id)
        self._announce_soon()
        return msgspec.to_builtins(Taken(taken, self._free_slots()))

    def _take(self, offer: Offer, *, is_own: bool) -> bool:
        """Start a run if this node has the function and a slot for it. Returns whether the offer is accepted."""
        versions = self._functions.get(_TaskName(offer.namespace, offer.agent, offer.name), {})
        functions = [version.function for version in versions.values()]
        # The version "" stands for a task that has started without one, and must stay with that function.
        function = choose(functions, offer.version or None, has_started=offer.version == "")
        if function is None or self._is_stopping:
            return False
        _, slots, variables = versions[function.version]
        has_slot = slots.free > 0 or (offer.accepts_pause and slots.free_in_pause > 0)
        if not has_slot:
            return False
        row = decode_row(offer.row)
        journal = self._store.journal(row.header)
        # After a freeze the offer may be hours old, and its task may have ended elsewhere. Then the keepers are asked.
        if row.lines and not self._store.records.repair.was_frozen:
            journal.begin(row)
        is_granted = journal.status.count > 0
        # The slot is taken before the run begins, or the next offer of the same message would count it as free.
        slots.take()
        key = KeySettlement(self._context, self._store.records, journal, self._store.journal)
        key.has_schedule = function.cron is not None and function.quorum
        clock = self._store.records.clock
        own = Ownership(journal, key, slots, clock, self._context.now_ms, self._context.entropy, self._rng)
        own.is_simulated = self._is_simulated
        own.grace_s = self._context.config.grace_s
        run = TaskRun(self._node, self._context, self._engine, own, functions, offer, self._me)
        self.runs[offer.id] = run
        work = self._run(run, row.header, is_granted=is_granted, is_own=is_own)
        self._spawned[offer.id] = variables.run(self._context.spawn, work, f"task {offer.name}")
        return True

    async def _run(self, run: TaskRun, header: Header, *, is_granted: bool, is_own: bool) -> None:
        try:
            await run.execute(self._quarantine, is_granted=is_granted, is_own_offer=is_own)
            if run.bug is not None:
                # The run has closed its journal, so the end needs a new one.
                await self._fail(self._store.journal(header), run, run.bug)
            own = run.own
            if run.bug is None and own.journal.backlog:
                own.late_results += own.once_results
            if own.late_results or own.onces or own.threads:
                self._outliving[own] = None
                self._context.spawn(self._outlast(own, header), "late work of a task")
        finally:
            del self.runs[run.offer.id]
            del self._spawned[run.offer.id]
            self._run_ended.set()

    async def _outlast(self, own: Ownership, header: Header) -> None:
        """Follow the work that outlives a run, and save each result of a ``once`` for the next owner."""
        try:
            while own.late_results or own.onces or own.threads:
                if own.late_results:
                    journal = self._store.journal(header, is_owner=False)
                    await _save_late_result(journal, own.late_results.pop(0), own.epoch)
                elif not await own.wait(lambda: own.late_results or not (own.onces or own.threads), ONCE_S):
                    return
        finally:
            own.cut_onces()
            del self._outliving[own]

    async def _fail(self, journal: TaskJournal, run: TaskRun, bug: Exception) -> None:
        """End a task with an internal error. Left to its coordinator, it would look like the death of this node."""
        log.error("the task %s failed through an internal error", journal.status.id, exc_info=bug)
        error = f"internal error: {failures.describe(bug).text}"
        with suppress(MeshError):
            end = Ended("failed", self._context.now_ms(), error=error)
            await self._engine.cancel_children(run.status, end)
            if await journal.finish(end):
                run.metrics.ends["failed"] += 1

    async def _on_held(self, request: Request[list[str]]) -> list[str]:
        """Return those of the given tasks that run here."""
        return [key for key in request.body if key in self.runs]

    async def _on_running(self, request: Request[str]) -> Any:
        """Return what the task with this id is doing here."""
        attempts = {run.own: run.attempt for run in self.runs.values()}
        steps: list[RunningStep] = []
        for own in (*attempts, *self._outliving):
            status = own.journal.status
            if status.id == request.body and self._context.rights.may_see(status.task.namespace, request.sender):
                attempt = attempts.get(own)
                steps += [] if attempt is None else running_steps(attempt)
                if not steps and (own.onces or own.threads):
                    steps.append(RunningStep("function", "", None, None, ""))
        return msgspec.to_builtins(steps)

    # -- slots -------------------------------------------------------------------------------------------------------

    def owned(self) -> int:
        return len(self.runs)

    def running(self) -> int:
        return sum(run.own.has_slot for run in self.runs.values())

    def fullest_journal(self) -> Fill:
        return max((run.own.journal.fill() for run in self.runs.values()), default=EMPTY)

    def waiting_for_slots(self) -> int:
        """Return how many tasks of this node could continue, and wait for a slot."""
        return sum(version.slots.waiting for versions in self._functions.values() for version in versions.values())

    def _free_slots(self) -> list[Free]:
        """Return for each function how many tasks it can accept, as ``Free`` describes."""
        free: list[Free] = []
        for name, versions in self._functions.items():
            counts = [version.slots.free or -version.slots.free_in_pause for version in versions.values()]
            count = 0 if self._is_stopping else max(counts, key=abs)
            free.append((name.namespace, name.agent, name.task, count))
        return free

    def _announce_soon(self) -> None:
        """Start to announce the free slots, if a task waits for one of them."""
        if not self._is_announcing and self._next_coordinator() is not None:
            self._is_announcing = True
            self._context.spawn(self._announce(), "free slots")

    def _next_coordinator(self) -> NodeId | None:
        """Return the coordinator of the first waiting task for which there is a slot."""
        if not self._waiting:
            return None
        startable = set()
        resumable = set()
        for namespace, agent, task, count in self._free_slots():
            names = [(namespace, task), (namespace, f"{agent}/{task}")]
            if count > 0:
                startable.update(names)
            elif count < 0:
                resumable.update(names)
        candidates = [
            (order, coordinator)
            for coordinator, message in self._waiting.items()
            for namespace, task, order in message.waiting
            if (namespace, task) in startable or ((namespace, task) in resumable and order.key in message.takeovers)
        ]
        if not candidates:
            return None
        _, coordinator = min(candidates)
        return coordinator

    async def _announce(self) -> None:
        """Send the free slots to one coordinator after the other, while their tasks wait.

        If all received them at once, the fastest would fill them, whatever the priority and the age of its tasks.
        """
        try:
            while True:
                await asyncio.sleep(GATHER_S)
                coordinator = self._next_coordinator()
                if coordinator is None:
                    return
                # Its next offer lists what still waits there. If it is down, or its tasks went elsewhere, no offer
                # comes, and it must not stay ahead of the others.
                del self._waiting[coordinator]
                self._offer_received.clear()
                with suppress(MeshError, TimeoutError):
                    await self._context.request(coordinator, FREE, self._free_slots(), timeout=ANSWER_S)
                    await wait_for_event(self._offer_received, OFFER_S)
        finally:
            self._is_announcing = False

    # -- members -----------------------------------------------------------------------------------------------------

    def _on_members(self) -> None:
        if self._members_timer is None:
            self._members_timer = self._context.call_later(SETTLE_S, self._update_runs)

    def _update_runs(self) -> None:
        self._members_timer = None
        if not self.runs:
            return
        now = self._context.clock()
        has_silent_member = any(
            peer.state == "down" and peer.cause == "timeout" and now - peer.since < JUST_DOWN_S
            for peer in self._context.peers.values()
        )
        for run in [*self.runs.values()]:
            run.update()
            if has_silent_member:
                run.on_keeper_down()

    # -- stopping ----------------------------------------------------------------------------------------------------

    def drain(self) -> None:
        """Let other nodes continue the tasks that run here, from their next safe point."""
        self._note_successor()
        for run in [*self.runs.values()]:
            run.leave()

    def _note_successor(self) -> None:
        others = (peer.id for peer in self._context.peers.values() if peer.is_present and peer.id != self._node.id)
        has_successor = any(map(self._engine.runs_tasks, others))
        for run in self.runs.values():
            run.own.has_successor = has_successor

    async def stop(self, grace_s: float) -> None:
        """Take no more tasks. Give running steps ``grace_s`` to finish, and release or park all tasks."""
        self._is_stopping = True
        self._note_successor()
        for run in [*self.runs.values()]:
            run.stop()
        with suppress(TimeoutError):
            async with asyncio.timeout(grace_s):
                for run in [*self.runs.values()]:
                    await run.own.wait(run.is_idle)
                for own in [*self._outliving]:
                    await own.wait(partial(operator.not_, own.onces))
        for run in [*self.runs.values()]:
            run.abort()
        while self._expects_release():
            self._run_ended.clear()
            # The limit starts anew with each release, so that a node with many tasks can release them all.
            if not await wait_for_event(self._run_ended, RELEASE_S):
                return

    def _expects_release(self) -> bool:
        """Return whether a run is worth waiting for. An idle one without a majority cannot write its release."""
        return any(not run.is_idle() or not run.own.journal.lacks_majority() for run in self.runs.values())

    def close(self) -> None:
        """Cancel the remaining runs, and record nothing. Other nodes continue their tasks."""
        self._unsubscribe()
        if self._members_timer is not None:
            self._members_timer.cancel()
        for run in self.runs.values():
            if run.attempt is not None:
                # Otherwise the cancel could be taken for one by the function, and be recorded as an outcome.
                run.attempt.fence()
            run.own.cut_onces()
        for work in [*self._spawned.values()]:
            work.cancel()


async def _save_late_result(journal: TaskJournal, result: StepCompleted, epoch: int) -> None:
    """Save the result of a ``once`` that has returned after the owner of ``epoch`` had lost its task."""
    entry = LateResult(
        result.name, result.stored, epoch, result.inner, result.at_ms, result.duration_ms, result.reading
    )
    # A line of a minority could be replaced, and no node would repeat it.
    journal.is_exclusive = True
    is_saved = False
    with suppress(MeshError, TimeoutError):
        async with asyncio.timeout(LATE_WRITE_S):
            is_saved = await journal.finish(entry, lambda: journal.status.lacks_result(entry))
    status = journal.status
    if not status.has_failed(result.name):
        return
    if is_saved:
        remedy = f"if the task has failed for that, `gossamer task retry {status.id}` continues it with this result"
    else:
        remedy = "its result could not be recorded, and it must not run again"
    text = "the `once` %.200r of the task %s has returned here, but another node has marked it uncertain; %s"
    log.warning(text, result.name, status.id, remedy)
