"""Runs the tasks that this node has accepted, as many as its agents have slots for."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec

from mesh.base.errors import MeshError
from mesh.base.loggers import escaping_logger
from mesh.core.extension import Context
from mesh.core.node import CoreNode
from mesh.messaging.content.received import Request
from mesh.storage.records.wire import Row, decode_row
from mesh.transport.base import Timer
from mesh.transport.identity import NodeId
from mesh.work.agents.runner import Runner
from mesh.work.agents.task_function import TaskFunction, choose
from mesh.work.tasks.execution.ownership import Ownership
from mesh.work.tasks.execution.run import Run
from mesh.work.tasks.journal import failures
from mesh.work.tasks.journal.entries import Ended
from mesh.work.tasks.journal.interface import Journal
from mesh.work.tasks.journal.wire import FREE, HELD, OFFER, Free, Offer, Offers, Taken, Waiting
from mesh.work.tasks.scheduling.slots import Slots

if TYPE_CHECKING:
    from mesh.work.tasks.engine import Engine

GATHER_S = 0.002  # slots that become free within this time are one message
ANSWER_S = 1.0
OFFER_S = 0.05  # an offer comes within this time (guess: a round trip through the mesh)
SETTLE_S = 0.02  # changes of members often come together
RELEASE_S = 2.0  # a node that stops waits this long for the next of its releases to be written

log = escaping_logger("gossamer.tasks")


class Worker:
    """The tasks that one node owns."""

    def __init__(self, node: CoreNode, context: Context, engine: Engine) -> None:
        self._node, self._context, self._engine, self._store = node, context, engine, engine.store
        self._me = str(node.id)
        self._functions: dict[tuple[str, str, str], dict[str | None, tuple[TaskFunction, Slots]]] = {}  # by version
        self.runs: dict[str, Run] = {}
        self._handles: dict[str, Any] = {}
        self._waiting: dict[NodeId, list[Waiting]] = {}  # tasks that found no slot, by their coordinator
        self._is_announcing, self._offered, self._ended = False, asyncio.Event(), asyncio.Event()
        self._is_stopping = False
        self._looking: Timer | None = None
        self._end = context.on_members(self._on_members)
        context.serve(OFFER, self._on_offer)
        context.serve(HELD, self._on_held)

    def add(self, runner: Runner) -> list[TaskFunction]:
        """Run the tasks of this agent too, and return those that are new here."""
        agent, added, new = runner.agent, list[Slots](), list[TaskFunction]()
        for each in agent.tasks:
            versions = self._functions.setdefault((agent.namespace, agent.name, each.name), {})
            if each.version not in versions:
                self._engine.metrics.functions.of(agent.namespace, each.name)  # so that Prometheus sees its first run
                versions[each.version] = each, Slots(runner, each.name, each.limit, self._on_slot)
                new.append(each)
            added.append(versions[each.version][1])

        def offer() -> None:
            for each in added:
                each.offer()

        runner.on_release = offer
        return new

    def remove(self, namespace: str) -> None:
        """Take no more tasks of that namespace, and release those that run here."""
        self._functions = {key: each for key, each in self._functions.items() if key[0] != namespace}
        for run in [*self.runs.values()]:
            if run.offer.namespace == namespace:
                run.abort()

    # -- offers ------------------------------------------------------------------------------------------------------

    async def _on_offer(self, request: Request[Any]) -> Any:
        """A coordinator has tasks for the agents here."""
        asked = msgspec.convert(request.body, Offers)
        self._waiting.pop(request.sender, None)
        if asked.waiting:
            self._waiting[request.sender] = asked.waiting
        self._offered.set()
        is_own = request.sender == self._node.id
        taken = [each.id for each in asked.offers if each.id in self.runs or self._take(each, is_own=is_own)]
        self._on_slot()
        return msgspec.to_builtins(Taken(taken, self._free()))

    def _take(self, offer: Offer, *, is_own: bool) -> bool:
        if not offer.row:  # from a member of 0.3, for a task that has no record yet
            self._store.importer.add(offer.id)
            return True
        versions = self._functions.get((offer.namespace, offer.agent, offer.name), {})
        functions = [function for function, _ in versions.values()]
        function = choose(functions, offer.version or None, has_started=offer.version == "")
        if function is None or self._is_stopping or (slots := versions[function.version][1]).free < 1:
            return False
        row = decode_row(offer.row)
        journal = self._journal(row)
        is_granted = journal.status.count > 0
        slots.take()
        own = Ownership(journal, slots, self._store.records.clock, self._context.now_ms)
        run = self.runs[offer.id] = Run(self._node, self._context, self._engine, own, functions, offer, self._me)
        self._handles[offer.id] = self._context.spawn(
            self._run(run, offer, row, is_granted, is_own), f"task {offer.name}"
        )
        return True

    def _journal(self, row: Row) -> Journal:
        journal = self._store.journal(row.header)
        if row.lines and not self._store.records.repair.was_frozen:
            journal.begin(row)
        return journal

    async def _run(self, run: Run, offer: Offer, row: Row, is_granted: bool, is_own: bool) -> None:
        try:
            await run.go(is_granted=is_granted, is_own_offer=is_own)
            if run.bug is not None:
                await self._fail(self._journal(Row(row.header, [])), run, run.bug)
        finally:
            del self.runs[offer.id], self._handles[offer.id]
            self._ended.set()

    async def _fail(self, journal: Journal, run: Run, bug: Exception) -> None:
        """End a task with an internal error. Left to its coordinator, it would look like the death of this node."""
        log.error("the task %s failed through an internal error", journal.status.id, exc_info=bug)
        error = f"internal error: {failures.describe(bug).text}"
        with suppress(MeshError):
            await self._engine.cancel_children(run.status)
            if await journal.finish(Ended("failed", self._context.now_ms(), error=error)):
                run.metrics.ends["failed"] += 1

    async def _on_held(self, request: Request[list[str]]) -> list[str]:
        """Which of these tasks run here."""
        return [each for each in request.body if each in self.runs]

    # -- slots -------------------------------------------------------------------------------------------------------

    def waiting_for_slots(self) -> int:
        """How many tasks of this node could continue, and wait for a slot."""
        return sum(slots.waiting for versions in self._functions.values() for _, slots in versions.values())

    def _free(self) -> list[Free]:
        if self._is_stopping:
            return [(*key, 0) for key in self._functions]
        return [(*key, max([slots.free for _, slots in each.values()])) for key, each in self._functions.items()]

    def _on_slot(self) -> None:
        """There may be a slot for a task that waits."""
        if not self._is_announcing and self._first_in_line() is not None:
            self._is_announcing = True
            self._context.spawn(self._announce(), "free slots")

    def _first_in_line(self) -> NodeId | None:
        """The coordinator of the task that is next, of those for which there is a slot."""
        if not self._waiting:
            return None
        free = {
            (namespace, name)
            for namespace, agent, task, slots in self._free()
            if slots > 0
            for name in (task, f"{agent}/{task}")
        }
        firsts = [
            (order, node)
            for node, waiting in self._waiting.items()
            for namespace, task, order in waiting
            if (namespace, task) in free
        ]
        return min(firsts)[1] if firsts else None

    async def _announce(self) -> None:
        """Send the free slots to that coordinator. It answers with an offer, which also says what else waits there. If
        its tasks went elsewhere meanwhile, none comes, and the next coordinator gets the slots."""
        try:
            while True:
                await asyncio.sleep(GATHER_S)
                if (node := self._first_in_line()) is None:
                    return
                del self._waiting[node]
                self._offered.clear()
                with suppress(MeshError, TimeoutError):
                    await self._context.request(node, FREE, self._free(), timeout=ANSWER_S)
                    async with asyncio.timeout(OFFER_S):
                        await self._offered.wait()
        finally:
            self._is_announcing = False

    # -- members, and the end ----------------------------------------------------------------------------------------

    def _on_members(self) -> None:
        if self._looking is None:
            self._looking = self._context.call_later(SETTLE_S, self._look)

    def _look(self) -> None:
        self._looking = None
        if not self.runs:
            return
        peers = self._context.peers.values()
        has_silent = any(
            each.cause == "timeout" and each.state == "down" and self._is_recent(each.since) for each in peers
        )
        for run in [*self.runs.values()]:
            run.update()
            if has_silent:
                run.on_keeper_down()

    def _is_recent(self, since: float) -> bool:
        return self._context.clock() - since < ANSWER_S

    def drain(self) -> None:
        """Let other nodes continue the tasks that run here, from their next safe point."""
        for run in [*self.runs.values()]:
            run.leave()

    async def stop(self, grace_s: float) -> None:
        """Take no more tasks. Give running steps ``grace_s`` to finish, and release all tasks."""
        self._is_stopping = True
        self.drain()
        with suppress(TimeoutError):
            async with asyncio.timeout(grace_s):
                for run in [*self.runs.values()]:
                    await run.own.wait(run.is_idle)
        for run in [*self.runs.values()]:
            run.abort()
        with suppress(TimeoutError):
            while any(each.attempt is not None or not each.own.journal.lacks_majority() for each in self.runs.values()):
                self._ended.clear()
                async with asyncio.timeout(RELEASE_S):
                    await self._ended.wait()

    def close(self) -> None:
        """The node stops: others continue what still runs here."""
        self._end()
        if self._looking is not None:
            self._looking.cancel()
        for run in self.runs.values():
            if run.attempt is not None:
                run.attempt.why = "fenced"
        for each in [*self._handles.values()]:
            each.cancel()
