"""Finds a node that runs each task. The coordinator of a task's record does this.

Nothing here is remembered that cannot be found out again: the next coordinator reads the head of the record, asks the
owner whether it still runs the task, and continues. An agent without a free slot refuses, and reports when it has one.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from math import inf
from typing import Any
from zlib import crc32

import msgspec
from msgspec.structs import replace

from mesh.base.errors import MeshError, NoHandler
from mesh.base.loggers import escaping_logger
from mesh.core.extension import Context
from mesh.core.node import CoreNode
from mesh.messaging.content.received import Request
from mesh.storage.records.members import UNKNOWN_S
from mesh.storage.records.wire import CREATED, Header, Row, encode
from mesh.transport.identity import NodeId
from mesh.work.agents.directory import Directory
from mesh.work.tasks.journal.audit_entries import audit_end
from mesh.work.tasks.journal.end_log import log_end
from mesh.work.tasks.journal.entries import StateChanged
from mesh.work.tasks.journal.head import ENDED, Head, decode_head
from mesh.work.tasks.journal.history import History
from mesh.work.tasks.journal.spans import task_span
from mesh.work.tasks.journal.status import Status
from mesh.work.tasks.journal.wire import FREE, HELD, HELD_MAX, OFFER, OFFERS_MAX, Free, Offer, Offers, Order, Taken
from mesh.work.tasks.scheduling.decisions import Assign, Decision, Finish, Owner, Situation, decide
from mesh.work.tasks.scheduling.metrics import TaskMetrics
from mesh.work.tasks.scheduling.queue import Kind, Queue
from mesh.work.tasks.scheduling.slots import AT_ONCE
from mesh.work.tasks.store.store import TaskStore

MEMBERS_FEW = 32  # above this, changes of members are looked at only while there is a task
LOOK_EVERY_S = 1.0  # at agents, and at tasks whose time may have come
LOOK_GAP_S = 0.05  # start times that are closer together are looked at together
ASK_EVERY_S = 5.0  # owners, whether they still run what they own
ANSWER_S = 5.0
GRANT_S = 0.5  # a node that got a task from the former coordinator writes its start within this time
ORPHAN_S = 3.0  # a node that has just come may add its agents within this time

log = escaping_logger("gossamer.tasks")

Agent = tuple[NodeId, str, str, str]  # node, namespace, agent and task

node_id = lru_cache(4096)(NodeId.parse)


@dataclass(slots=True)
class Open:
    """A task that this node coordinates. ``given``: the node that has accepted it, and
    has not written that yet. ``died``: what became of such a node, if it began without a claim. ``lost``: the epoch of
    an owner that does not run it. ``released``: since when it waits after a release. ``not_before``: until when a node
    may have begun it unknown to this one. ``look``: when to judge it again, by the shared clock in ms, or in seconds of
    the monotonic one. ``is_due``: the shared clock has reached its start time. ``agent``: where it was last offered."""

    id: str
    head: Head
    header: Header
    given: NodeId | None = None
    is_granted: bool = False
    is_busy: bool = False  # this node is writing to it
    died: Owner = "none"
    lost: int = -1
    cause: str = ""
    released: float = 0.0
    not_before: float = 0.0
    look_ms: int | None = None
    look_s: float | None = None
    is_due: bool = False
    agent: Agent | None = None

    @property
    def kind(self) -> Kind:
        """What it needs. The version "" is the function without one, which a task keeps once it has begun."""
        head = self.head
        version = "" if head.version is None and head.starts else head.version
        return head.namespace, head.name, version, head.agent

    @property
    def is_early(self) -> bool:
        return self.head.start_ms is not None and not self.is_due


class Assigner:
    """The tasks that one node coordinates, by the key of their record."""

    def __init__(
        self,
        node: CoreNode,
        context: Context,
        store: TaskStore,
        directory: Directory,
        cancel_children: Callable[[Status], Coroutine[Any, Any, None]],
        metrics: TaskMetrics,
    ) -> None:
        self._cancel_children, self._metrics = cancel_children, metrics
        self._node, self._context, self._store, self._directory = node, context, store, directory
        self._records, self._members = store.records, store.records.members
        self._open: dict[str, Open] = {}
        self.queue = Queue()
        self._free: dict[Agent, int] = {}  # slots, as last heard
        self._freed = Counter[Agent]()  # slots of tasks that have ended since; other coordinators may have taken them
        self._announced: dict[NodeId, dict[Kind, Order]] = {}  # which tasks they know to be first in line here
        self._offers: dict[Kind, list[Agent]] | None = None
        self._incarnations: dict[NodeId, int] = {}
        self._limits: dict[Agent, int] = {}
        self._looked_at = 0.0
        self._due_at = inf  # the next start time, if that comes before the next look
        self._arrived = 0.0  # when a member last came
        self._wake = asyncio.Event()
        self._wake.set()
        self._has_other_members, self._asked_at = True, 0.0
        self._ends = [self._records.on_change.add(self._on_copy), context.on_members(self._on_members)]
        self._ends.append(directory.watchers.add(self._on_agents))
        context.serve(FREE, self._on_free)

    def close(self) -> None:
        """The node stops."""
        for end in self._ends:
            end()

    def delayed(self) -> Counter[str]:
        """How many of its tasks wait for their start time, by namespace."""
        heads = (each.head for each in self._open.values() if each.is_early)
        return Counter(each.namespace for each in heads if each.state not in ENDED)

    async def run(self) -> None:
        """Go on until this is cancelled."""
        while True:
            with suppress(TimeoutError):
                wait_s = min(LOOK_EVERY_S, self._due_at - self._context.clock())
                async with asyncio.timeout(wait_s if self._open else None):
                    await self._wake.wait()
            self._wake.clear()
            if len(self._incarnations) > MEMBERS_FEW and not self._records.keeper.store.open:
                continue
            if self._has_other_members:
                self._has_other_members = False
                self._look_at_all()
            now = self._context.clock()
            if now - self._looked_at >= LOOK_EVERY_S or now >= self._due_at:
                self._looked_at, self._due_at = now, inf
                await self._look_at_times()
            if now - self._asked_at >= ASK_EVERY_S:
                self._asked_at = now
                self._ask_owners()
            self._hand_out()

    # -- what happens ------------------------------------------------------------------------------------------------

    def _on_copy(self, key: str) -> None:
        """The copy of a record on this node has changed."""
        row = self._records.keeper.store.open.get(key)
        if row is None or not row.header.head or self._members.coordinator(row.header.config) != self._members.me:
            self._drop(key)
            return
        task = self._open.get(key)
        is_same = task is not None and task.header.head == row.header.head
        self._track(key, task.head if task and is_same else decode_head(row.header.head), row.header)

    def _track(self, key: str, head: Head, header: Header) -> None:
        task = self._open.get(key)
        if task is None:
            task = self._open[key] = Open(header.id, head, header, released=self._context.clock())
            self._wake.set()
            if head.owner:
                self._asked_at = -ASK_EVERY_S
            elif header.config.keepers[0] != self._members.me or header.term != CREATED:
                task.not_before = task.released + GRANT_S  # another node may have been its coordinator
        elif head is not task.head:
            if head.epoch > task.head.epoch or (head.count != task.head.count and (head.left or head.state in ENDED)):
                task.given, task.died = None, "none"  # the node that accepted it has written
            if head.next_ms != task.head.next_ms:
                task.released = self._context.clock()
        task.head, task.header = head, header
        self._judge(key, task)

    def _drop(self, key: str) -> None:
        if (task := self._open.pop(key, None)) is not None:
            self.queue.discard(key)
            if task.agent is not None and task.agent in self._free:
                self._freed[task.agent] += 1

    def _on_members(self) -> None:
        self._has_other_members, self._offers = True, None
        self._wake.set()

    def _on_agents(self) -> None:
        self._offers, self._arrived = None, self._context.clock()
        self._wake.set()

    def _look_at_all(self) -> None:
        before = self._incarnations
        self._incarnations = {id: each.incarnation for id, each in self._context.peers.items() if each.is_present}
        for node in [id for id, incarnation in before.items() if self._incarnations.get(id) != incarnation]:
            self._forget(node)
        if not self._incarnations.items() <= before.items():  # it may have restarted, and know nothing of its tasks
            self._asked_at, self._arrived = -ASK_EVERY_S, self._context.clock()
        for key in [*self._records.keeper.store.open]:
            self._on_copy(key)

    def _forget(self, node: NodeId) -> None:
        self._announced.pop(node, None)
        self._free = {agent: free for agent, free in self._free.items() if agent[0] != node}
        self._freed = Counter({agent: freed for agent, freed in self._freed.items() if agent[0] != node})

    async def _on_free(self, request: Request[Any]) -> bool:
        """An agent that was full has slots."""
        self._hear(request.sender, msgspec.convert(request.body, list[Free]))
        self._announced.pop(request.sender, None)
        self._wake.set()
        return True

    def _hear(self, node: NodeId, slots: list[Free]) -> None:
        for namespace, agent, task, free in slots:
            self._free[node, namespace, agent, task], self._freed[node, namespace, agent, task] = free, 0

    # -- one task ----------------------------------------------------------------------------------------------------

    async def _look_at_times(self) -> None:
        """Judge the tasks whose time has come."""
        now_s = self._context.clock()
        for key, task in [(key, each) for key, each in self._open.items() if each.look_s is not None]:
            if task.look_s is not None and task.look_s <= now_s:
                self._judge(key, task)
        timed = [(key, each) for key, each in self._open.items() if each.look_ms is not None]
        if early := [(key, each) for key, each in timed if each.is_early]:
            now_ms = await self._records.clock.now_ms()
            for key, task in early:
                if task.look_ms is not None and now_ms < task.look_ms:
                    self._look_in(task.look_ms - now_ms)
                elif self._open.get(key) is task:
                    self._judge(key, task, now_ms)
        for key, task in timed:
            if task.look_ms is not None and not task.is_early and self._open.get(key) is task:
                since = task.look_ms - task.head.ttl_ms if task.head.ttl_ms else task.head.ended_ms
                until_ms, now_ms = task.look_ms, await self._records.clock.now_ms(since)
                if (now_ms >= until_ms or (task.head.ttl_ms and key not in self.queue)) and self._open.get(key) is task:
                    self._judge(key, task, now_ms)

    def _look_in(self, left_ms: int) -> None:
        """A task may start after this time."""
        if left_ms < 2000 * LOOK_EVERY_S:
            self._due_at = min(self._due_at, self._context.clock() + max(left_ms / 1000, LOOK_GAP_S))
            self._wake.set()

    def _judge(self, key: str, task: Open, now_ms: int | None = None) -> None:
        """Do what has to be done about it. ``now_ms``: the shared clock; without it no deadline has passed."""
        head, header, now_s = task.head, task.header, self._context.clock()
        task.look_ms = task.look_s = None
        if head.start_ms is not None and now_ms is not None and now_ms >= head.start_ms:
            task.is_due = True
        if task.is_busy:
            return
        if task.given is not None:
            if (became := self._owner(task.given)) == "alive":
                return
            task.given, task.died = None, became if task.is_granted else "none"
        owner = self._owner(node_id(head.owner)) if head.owner else task.died
        if owner == "alive" and task.lost == head.epoch:
            owner = "lost"
        if owner == "alive" and head.state not in ENDED and not head.left:
            self.queue.discard(key)
            return
        if self._must_wait(key, task):
            task.look_s = now_s
            self.queue.discard(key)
            return
        is_delayed = now_s < task.released + head.delay_ms / 1000 and self._arrived <= task.released
        known = Situation(
            owner=owner,
            now_ms=now_ms or 0,
            is_committed=header.committed >= header.seq,
            still_silent=sum(self._owner(node_id(each)) != "alive" for each in {*head.silent} - {head.owner}),
            is_delayed=is_delayed,
            can_run=head.request != "cancel" or task.kind in self._agents() or self._is_stopping(),
            is_early=task.is_early,
            is_exposed=self._context.namespace is None and self._context.is_private(head.namespace),
        )
        decision = decide(head, known)
        if is_delayed or head.request == "cancel" or self._is_orphaned(task, owner, decision):
            task.look_s = now_s
        if self._is_orphaned(task, owner, decision) and now_s - self._arrived > ORPHAN_S:
            self._write(key, task, self._mark_orphaned(header, head))
        elif isinstance(decision, Assign):
            if (
                now_ms is None
                and head.until_ms is not None
                and not head.starts
                and self._context.now_ms() >= head.until_ms
            ):
                task.look_ms = head.until_ms  # it seems to have expired: the shared clock decides
                self.queue.discard(key)
                return
            task.cause, task.look_ms = decision.cause, head.until_ms if not head.starts else None
            self.queue.add(task.kind, (head.priority, head.start_ms or head.at_ms, key))
            self._wake.set()
        elif isinstance(decision, Finish):
            self._write(key, task, self._finish(task, decision))
        else:
            task.look_ms = decision.until_ms
            if task.is_early and decision.until_ms is not None:
                self._look_in(decision.until_ms - self._context.now_ms())
            self.queue.discard(key)

    def _is_orphaned(self, task: Open, owner: Owner, decision: Decision) -> bool:
        """Whether it seems to run, since its owner is present, while no node will continue it soon."""
        if owner != "lost" or task.head.state != "processing" or isinstance(decision, Finish):
            return False
        return not isinstance(decision, Assign) or task.kind not in self._agents()

    async def _mark_orphaned(self, header: Header, head: Head) -> None:
        journal = self._store.journal(header)
        await journal.finish(StateChanged("recovering"), lambda: journal.status.count == head.count)

    def _is_stopping(self) -> bool:
        """The agents may all be stopping with this node, and will return."""
        return self._records.members.is_stopping(self._records.members.me)

    def _must_wait(self, key: str, task: Open) -> bool:
        """Whether other nodes may be continuing the task, unknown to this one, or may have better clocks."""
        members, header = self._members, task.header
        is_new = self._context.clock() - self._context.began < UNKNOWN_S
        if not task.head.owner and self._context.clock() < task.not_before:
            return True
        if task.head.owner and is_new and members.peer(node_id(task.head.owner)) is None:
            return True
        if not self._records.keeper.may_continue(key):
            return True
        if not members.missing(header.config):
            return False
        seems_expired = (until_ms := task.head.until_ms) is not None and self._context.now_ms() >= until_ms
        return task.head.state in ENDED or seems_expired or members.minority_wait_s(header.config) > 0

    def _owner(self, node: NodeId) -> Owner:
        peer = self._context.peers.get(node)
        if peer is None:
            return "timeout"
        return (
            "alive"
            if peer.is_present
            else "left"
            if peer.state == "left"
            else "closed"
            if peer.cause == "closed"
            else "timeout"
        )

    def _write(self, key: str, task: Open, work: Coroutine[Any, Any, None]) -> None:
        """Write to the record of a task that has no owner, and judge it again."""

        async def write() -> None:
            try:
                await work
            except MeshError as failed:
                log.info("writing to the task %s failed, and is tried again: %s", task.id, failed)
            finally:
                task.is_busy, task.look_s = False, self._context.clock() + LOOK_EVERY_S

        task.is_busy = True
        self.queue.discard(key)
        self._context.spawn(write(), "end of a task")

    async def _finish(self, task: Open, decision: Finish) -> None:
        head, entry = task.head, decision.entry
        journal = self._store.journal(task.header)
        if entry is not None:
            agents = [each for each in self._directory.records() if each.namespace == head.namespace]
            offered = [offer.keep_ms for each in agents for offer in each.tasks if offer.name == head.name]
            keep_ms = head.keep_ms or max(offered, default=0)
            entry = replace(entry, at_ms=await self._records.clock.now_ms(), keep_ms=keep_ms)

        def is_as_judged() -> bool:
            return journal.status.head().count == head.count

        if entry is not None and head.has_attached and head.state not in ENDED:
            if self._members.missing(task.header.config):
                return  # the end of a minority must not cancel anything
            parent = History(self._store, task.id)
            await parent.refresh()
            if parent.status.count == head.count:
                await self._cancel_children(parent.status)
            else:  # it has changed since, or its head lags behind
                await journal.finish(None, lambda: False)
                return
        if await journal.finish(entry, is_as_judged) and entry is not None and head.state not in ENDED:
            self._metrics.other_ends[entry.state] += 1
            audit_end(self._store.audit, journal.status, entry)
        if entry is not None and head.state not in ENDED and journal.status.end == entry:
            with task_span(self._context.spans, journal):
                log_end(journal.status, entry)

    # -- agents ------------------------------------------------------------------------------------------------------

    def _hand_out(self) -> None:
        """Offer tasks to agents with slots, the first in line first, each to the agent that has most."""
        if not len(self.queue):
            return
        agents, keeper = self._agents(), self._records.keeper
        may_grant = not self._records.repair.was_frozen
        batches: dict[NodeId, list[Offer]] = defaultdict(list)
        while found := self.queue.pop(lambda kind: any(self._slots(each) > 0 for each in agents.get(kind, ()))):
            (_, _, key), kind = found
            agent = self._choose(agents[kind], key)
            task = self._open[key]
            task.agent = agent
            (self._free if self._slots(agent) > 0 else self._freed)[agent] -= 1
            row = keeper.store.open.get(key) if may_grant and key in keeper.fresh else None
            keeper.fresh.discard(key)
            if row is None or not row.lines:
                row = Row(replace(task.header, head=b"", notes={}), [])
            task.given = agent[0]
            task.is_granted = bool(row.lines)
            batches[agent[0]].append(
                Offer(key, kind[0], agent[2], kind[1], kind[2], task.head.epoch + 1, task.cause, b"", encode(row))
            )
        waiting: dict[NodeId, dict[Kind, Order]] = defaultdict(dict)
        for order, kind in self.queue.kinds():
            for each in agents.get(kind, ()):
                waiting[each[0]][kind] = order
        for node, firsts in waiting.items():
            announced = self._announced.get(node, {})
            if any(kind not in announced or order < announced[kind] for kind, order in firsts.items()):
                batches[node] += []
        for node, offers in batches.items():
            self._announced[node] = waiting[node]
            for at in range(0, max(1, len(offers)), OFFERS_MAX):
                self._context.spawn(self._offer(node, offers[at : at + OFFERS_MAX]), "offer of tasks")

    def _slots(self, agent: Agent) -> int:
        return self._free.get(agent, 0)

    def _choose(self, agents: list[Agent], key: str) -> Agent:
        """One of those that have most slots, for each task another one. On another node, if there is a slot: it can
        begin before its start is written, since this node would know if the task ended its process. An agent tells of
        its slots only when it is offered tasks, so one that has ended a task since is tried too."""
        me = self._node.id
        others = [each for each in agents if each[0] != me and self._slots(each) > 0]
        others = others or [each for each in agents if each[0] != me and self._freed[each] > 0] or agents
        most = max(map(self._slots, others))
        best = [each for each in others if self._slots(each) == most]
        return best[crc32(key.encode()) % len(best)]

    def _agents(self) -> dict[Kind, list[Agent]]:
        """Which agents can run what, by kind of task."""
        if self._offers is None:
            found: dict[Kind, list[Agent]] = defaultdict(list)
            self._limits = {}
            for record in self._directory.records():
                peer = self._context.peers.get(record.node.id)
                if peer is None or not peer.is_present or peer.status == "stopping" or not record.is_callable:
                    continue
                for name, version in dict.fromkeys(
                    (each.name, v) for each in record.tasks for v in (None, each.version)
                ):
                    agent = record.node.id, record.namespace, record.name, name
                    self._limits[agent] = record.limit or AT_ONCE
                    for wanted in (None, record.name):
                        found[record.namespace, name, version, wanted].append(agent)
            self._offers = dict(found)
        for agent, limit in self._limits.items():
            self._free.setdefault(agent, limit)
        return self._offers

    async def _offer(self, node: NodeId, offers: list[Offer]) -> None:
        """Let a node take them, or some, or none."""
        firsts = self._announced.get(node, {}).items()
        waiting = [(kind[0], f"{kind[3]}/{kind[1]}" if kind[3] else kind[1], order) for kind, order in firsts]
        body = msgspec.to_builtins(Offers(offers, waiting), builtin_types=(bytes,))
        try:
            taken = msgspec.convert(await self._context.request(node, OFFER, body, timeout=ANSWER_S), Taken)
        except MeshError as failed:
            log.info("%s did not answer to an offer of %d tasks: %s", node.short, len(offers), failed)
            self._forget(node)
            self._asked_at = -ASK_EVERY_S  # it may run them
            return
        self._hear(node, taken.free)
        for each in offers:
            task = self._open.get(each.id)
            if task is not None and each.id not in taken.ids and task.given == node:
                if task.is_granted and not task.header.promised:
                    self._records.keeper.fresh.add(each.id)  # the ballot was not used
                task.given = None
                self._judge(each.id, task)

    def _ask_owners(self) -> None:
        """Ask each owner whether it still runs its tasks."""
        owned: dict[NodeId, list[str]] = defaultdict(list)
        for key, task in self._open.items():
            head, header = task.head, task.header
            is_settled = head.state in ENDED and header.committed >= header.seq
            owner = task.given or (node_id(head.owner) if head.owner and not head.left and not is_settled else None)
            if owner is not None and self._owner(owner) == "alive":
                owned[owner].append(key)
        for owner, keys in owned.items():
            for at in range(0, len(keys), HELD_MAX):
                before = {key: (self._open[key].head, self._open[key].given) for key in keys[at : at + HELD_MAX]}
                self._context.spawn(self._ask(owner, before), "question to an owner of tasks")

    async def _ask(self, owner: NodeId, before: dict[str, tuple[Head, NodeId | None]]) -> None:
        """The answer counts only for tasks that are still as they were when ``owner`` was chosen."""
        try:
            held = set(await self._context.request(owner, HELD, [*before], timeout=ANSWER_S))
        except NoHandler:
            held = set()  # it has restarted without agents
        except MeshError:
            return
        for key, asked_about in before.items():
            task = self._open.get(key)
            if task is None or key in held or (task.head, task.given) != asked_about:
                continue
            if task.given is None:
                task.lost = task.head.epoch
            else:
                task.given, task.died = None, "lost" if task.is_granted else "none"
            self._judge(key, task)
