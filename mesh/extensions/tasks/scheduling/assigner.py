"""The task scheduler: assigns each task that this node coordinates to an agent with a free slot.

Nothing here is remembered that cannot be found out again: the next coordinator reads the head of the record, asks the
owner whether it still runs the task, and continues. An agent without a free slot refuses, and reports when it has one.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine, Iterable
from math import inf
from typing import Any, NamedTuple
from zlib import crc32

import msgspec
from msgspec.structs import replace

from gossamer.mesh.base.errors import MeshError, NoHandler
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.directory import Directory
from gossamer.mesh.extensions.records.wire import CREATED, Header, Row, encode
from gossamer.mesh.extensions.tasks.journal.entries import StateChanged
from gossamer.mesh.extensions.tasks.journal.head import ENDED, Head
from gossamer.mesh.extensions.tasks.journal.interface import TaskJournal
from gossamer.mesh.extensions.tasks.journal.wire import (
    FREE,
    HELD,
    HELD_MAX,
    OFFER,
    OFFERS_MAX,
    Free,
    Offer,
    Offers,
    Order,
    Taken,
    Waiting,
)
from gossamer.mesh.extensions.tasks.scheduling.decisions import (
    Assign,
    Compensate,
    Decision,
    Finish,
    Owner,
    Situation,
    Wait,
    decide,
    open_head,
)
from gossamer.mesh.extensions.tasks.scheduling.finisher import Finisher
from gossamer.mesh.extensions.tasks.scheduling.node_failures import NodeFailures
from gossamer.mesh.extensions.tasks.scheduling.open_task import Agent, OpenTask, node_id
from gossamer.mesh.extensions.tasks.scheduling.queue import Candidates, Kind, Queue
from gossamer.mesh.extensions.tasks.scheduling.slots import AT_ONCE
from gossamer.mesh.extensions.tasks.store.store import TaskStore
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import Upkeep, next_of

SLOTS_FRESH_S = 5.0  # guess: an older report that an agent is full sends no task to an outdated runner
MEMBERS_FEW = 32  # above this, changes of members are handled only while this node keeps an open record
CHECK_EVERY_S = 1.0  # how often the timers of tasks are checked
CHECK_GAP_S = 0.05  # start times that are closer together are checked together
ASK_EVERY_S = 5.0  # how often owners are asked whether they still run their tasks
ANSWER_S = 5.0
GRANT_S = 0.5  # a node that got a task from the former coordinator writes its start within this time
WAKE_EARLY_MS = 2000  # a parked task gets an owner this long before its deadline, which that node then keeps exactly
ORPHAN_S = 3.0  # a node that has just joined may add its agents within this time

log = escaping_logger("gossamer.tasks")


class Assignment(NamedTuple):
    """What the coordinator knew of a task when it asked the owner about it."""

    head: Head
    assignee: NodeId | None


class Assigner:
    """Assigns the tasks that one node coordinates. It knows them by the keys of their records."""

    def __init__(
        self,
        context: Context,
        store: TaskStore,
        directory: Directory,
        finisher: Finisher,
        compensate: Callable[[TaskJournal], Coroutine[Any, Any, None]],
    ) -> None:
        self._context = context
        self._store = store
        self._directory = directory
        self._compensate = compensate
        self._finisher = finisher
        self._records = store.records
        self._members = store.records.members
        self._open: dict[str, OpenTask] = {}
        self.queue = Queue()

        self._agents_by_kind: Candidates[Agent] | None = None  # None after agents or members have changed
        self._limits: dict[Agent, int] = {}
        self._free: dict[Agent, int] = {}  # slots as last reported, less the offers since
        self._free_in_pause: dict[Agent, int] = {}  # the same during a rate limit, when they are only for takeovers
        self._freed = Counter[Agent]()  # slots of tasks that have ended since; other coordinators may have taken them
        self._outdated: set[NodeId] = set()  # runners that have failed to load a push
        self._reported_at: dict[NodeId, float] = {}  # when its slots were last reported
        self._announced: dict[NodeId, dict[Kind, Order]] = {}  # the first waiting tasks, as each node knows them
        self._failing = NodeFailures(context.clock)

        self._incarnations: dict[NodeId, int] = {}  # of the members that are present
        self._have_members_changed = True
        self._arrived_at = 0.0  # when a member last arrived, or the agents changed
        self._offered: set[tuple[Kind, Agent]] = set()  # as last read from the directory
        self._new_code_at = 0.0  # when a member last arrived, or an agent began to offer a task
        self._asked_at = 0.0
        self._unparked: dict[str, None] = {}  # the tasks whose owners are asked at once
        self._checked_at = 0.0
        self._due_at = inf  # the next start time, if it is near
        self._wake = asyncio.Event()
        self._wake.set()
        self._unsubscribes = [
            self._records.on_change.add(self._note_outcome),
            self._records.on_change.add(self._on_copy),
            context.on_members(self._on_members),
            directory.watchers.add(self._on_agents),
        ]
        context.serve(FREE, self._on_free)

    def close(self) -> None:
        """Stop following records, members and agents."""
        for unsubscribe in self._unsubscribes:
            unsubscribe()
        for task in self._open.values():
            task.stop_compensation()

    def delayed(self) -> Counter[str]:
        """Return how many of its tasks wait for their start time, by namespace."""
        heads = (task.head for task in self._open.values() if task.is_early)
        return Counter(head.namespace for head in heads if head.state not in ENDED)

    def oldest_pending_s(self) -> float:
        """Return the age of the oldest task that waits for an agent, or 0."""
        heads = (task.head for key, task in self._open.items() if key in self.queue)
        due_ms = min((head.start_ms or head.at_ms for head in heads), default=None)
        return 0.0 if due_ms is None else max(0, self._context.now_ms() - due_ms) / 1000

    def held(self) -> int:
        """Return how many of its tasks wait for fitting code or a decision."""
        unfinished = (task for task in self._open.values() if task.head.state not in ENDED)
        return sum(task.head.is_held or task.header.is_restored for task in unfinished)

    def undoing(self) -> int:
        """Return how many of its tasks have failed or were canceled, and have undos left."""
        heads = (task.head for task in self._open.values() if task.head.next_undo is not None)
        return sum(head.ended_ms is not None or head.request == "cancel" for head in heads)

    async def run(self) -> None:
        """Assign tasks until this is cancelled."""
        while True:
            with Upkeep(self._due_in):
                wait_s = min(CHECK_EVERY_S, self._due_at - self._context.clock())
                await wait_for_event(self._wake, wait_s if self._open else None)
            self._wake.clear()
            # Each change of members costs a pass over all of them, which an idle node of a large mesh saves.
            if len(self._incarnations) > MEMBERS_FEW and not self._records.keeper.store.open:
                continue
            if self._have_members_changed:
                self._have_members_changed = False
                self._update_members()
            now = self._context.clock()
            if now - self._checked_at >= CHECK_EVERY_S or now >= self._due_at:
                self._checked_at = now
                self._due_at = inf
                await self._check_timers()
            if now - self._asked_at >= ASK_EVERY_S:
                self._asked_at = now
                self._ask_owners(self._open)
            elif self._unparked:
                self._ask_owners(self._unparked)
            self._unparked.clear()
            self._send_offers()

    # -- changes of records, members and agents ----------------------------------------------------------------------

    def _note_outcome(self, key: str) -> None:
        row = self._records.keeper.store.in_memory(key)
        has_ended = self._failing.on_head(key, b"" if row is None else row.header.head)
        if has_ended and self.queue:
            self._wake.set()  # that may have ended a node's pause

    def _on_copy(self, key: str) -> None:
        """Follow a change of this node's copy of a record."""
        row = self._records.keeper.store.open.get(key)
        # A record without a head is still being created, so its task must not start.
        if row is None or not row.header.head or self._members.coordinator(row.header.config) != self._members.me:
            self._drop(key)
            return
        task = self._open.get(key)
        if task is None:
            task = self._add(key, row.header)
        elif row.header.head != task.header.head:
            if task.is_parked:
                self._unpark(key)
            self._update_head(task, open_head(row.header.head))
        task.header = row.header
        self._evaluate(key, task)

    def _add(self, key: str, header: Header) -> OpenTask:
        now = self._context.clock()
        head = open_head(header.head)
        # Other code may have arrived since a release that this node has not seen, so its delay counts as over.
        task = OpenTask(header.id, head, header, released_at=now - head.delay_ms / 1000)
        self._open[key] = task
        self._wake.set()
        if task.head.owner:
            self._ask_owners_soon()
        elif header.config.keepers[0] != self._members.me or header.term != CREATED:
            # A former coordinator may have granted it to a node whose start is not written yet. A second offer would
            # run the first step twice, although no owner has failed.
            task.not_before = now + GRANT_S
        return task

    def _update_head(self, task: OpenTask, head: Head) -> None:
        # Commands change the head too, so not every change shows that the assignee has written.
        has_started = head.epoch > task.head.epoch
        has_stopped = head.count != task.head.count and (head.left or head.state in ENDED)
        if has_started or has_stopped:
            task.assignee = None
            task.assignee_fate = "none"
        # The start of a minority may be replaced, and the next owner then gets the same epoch.
        if (head.epoch, head.owner) != (task.head.epoch, task.head.owner):
            task.is_owner_lost = False
        if head.next_ms != task.head.next_ms or head.parked is not None:
            task.released_at = self._context.clock()
        if head.is_forced != task.head.is_forced:
            task.stop_compensation()  # the next one cancels the undo that runs
        task.head = head
        task.is_woken = False

    def _drop(self, key: str) -> None:
        task = self._open.pop(key, None)
        if task is None:
            return
        self.queue.discard(key)
        task.stop_compensation()
        if task.agent is not None and task.agent in self._free:
            self._freed[task.agent] += 1

    def _on_members(self) -> None:
        self._have_members_changed = True
        self._agents_by_kind = None
        self._wake.set()

    def _on_agents(self) -> None:
        self._agents_by_kind = None
        self._arrived_at = self._context.clock()
        self._wake.set()

    def _update_members(self) -> None:
        before = self._incarnations
        self._incarnations = {node: peer.incarnation for node, peer in self._context.peers.items() if peer.is_present}
        for node, incarnation in before.items():
            if self._incarnations.get(node) != incarnation:
                self._forget_slots(node)
                self._failing.breakers.forget(str(node))
        has_new_incarnation = not self._incarnations.items() <= before.items()
        if has_new_incarnation:
            # That member may have restarted. It is then alive, but no longer runs its tasks.
            self._ask_owners_soon()
            self._arrived_at = self._context.clock()
            self._new_code_at = self._arrived_at
        # Any record may have another coordinator now, so the tasks in ``_open`` are not enough.
        for key in list(self._records.keeper.store.open):
            self._on_copy(key)

    def _forget_slots(self, node: NodeId) -> None:
        """Take the agents of ``node`` for idle again. It may not know that tasks wait here, and never send ``FREE``."""
        self._announced.pop(node, None)
        self._reported_at.pop(node, None)
        self._free = {agent: free for agent, free in self._free.items() if agent.node != node}
        self._free_in_pause = {agent: free for agent, free in self._free_in_pause.items() if agent.node != node}
        self._freed = Counter({agent: freed for agent, freed in self._freed.items() if agent.node != node})

    async def _on_free(self, request: Request[Any]) -> bool:
        """Note that an agent that was full has slots again."""
        self._note_slots(request.sender, msgspec.convert(request.body, list[Free]))
        # A node sends one report for each announcement, so tasks that still wait must be announced again.
        self._announced.pop(request.sender, None)
        self._wake.set()
        return True

    def _note_slots(self, node: NodeId, slots: list[Free]) -> None:
        self._reported_at[node] = self._context.clock()
        for namespace, name, task, free in slots:
            agent = Agent(node, namespace, name, task)
            self._free[agent] = max(0, free)
            self._free_in_pause[agent] = max(0, -free)
            self._freed[agent] = 0

    # -- timers ------------------------------------------------------------------------------------------------------

    def _due_in(self) -> float:
        """Return the seconds until ``_check_timers`` may find a task whose time has come."""
        left_s = [next_of(end - self._context.clock() for end in self._failing.pause_ends())]
        for task in self._open.values():
            head = task.head
            if task.recheck_s is not None:
                due_at = task.recheck_s if task.is_parked else task.released_at + head.delay_ms / 1000
                # After that time the task waits for members or agents, however often it is checked.
                left_s.append(next_of([due_at - self._context.clock()]))
            if task.recheck_ms is not None:
                began_ms = task.delayed_since_ms if task.is_early else task.began_ms(task.recheck_ms)
                deadline_ms = task.recheck_ms + self._records.clock.shift_ms(began_ms, task.id)
                left_s.append((deadline_ms - self._context.now_ms()) / 1000)
        return min(left_s)

    async def _check_timers(self) -> None:
        """Evaluate the tasks whose time has come."""
        now_s = self._context.clock()
        due = {key: task for key, task in self._open.items() if task.recheck_s is not None and task.recheck_s <= now_s}
        for key, task in due.items():
            self._evaluate(key, task)
        timed = {key: task for key, task in self._open.items() if task.recheck_ms is not None}
        await self._check_start_times(timed)
        await self._check_deadlines(timed)

    async def _check_start_times(self, timed: dict[str, OpenTask]) -> None:
        early = {key: task for key, task in timed.items() if task.is_early}
        if not early:
            return
        # Reading the shared clock may take a round trip, during which tasks are changed and dropped.
        shared_ms = await self._records.clock.now_ms()
        for key, task in early.items():
            now_ms = shared_ms - self._records.clock.shift_ms(task.delayed_since_ms, task.id)
            if task.recheck_ms is not None and now_ms < task.recheck_ms:
                self._wake_for_start(task.recheck_ms - now_ms)
            elif self._open.get(key) is task:
                self._evaluate(key, task, now_ms)

    async def _check_deadlines(self, timed: dict[str, OpenTask]) -> None:
        """Check the ttl of tasks that have not begun, the deadlines of parked ones, and the retention of ended ones."""
        for key, task in timed.items():
            deadline_ms = task.recheck_ms
            if deadline_ms is None or task.is_early or self._open.get(key) is not task:
                continue
            now_ms = await self._records.clock.now_ms(task.began_ms(deadline_ms), task.id)
            # If this node's clock is ahead, ``_enqueue`` holds back a task that has not expired.
            may_be_held_back = task.head.ttl_ms and key not in self.queue
            if (now_ms >= deadline_ms or may_be_held_back) and self._open.get(key) is task:
                self._evaluate(key, task, now_ms)

    def _wake_for_start(self, left_ms: int) -> None:
        """Plan a check for a start time that is near. The periodic one would be up to ``CHECK_EVERY_S`` late."""
        left_s = left_ms / 1000
        if left_s < 2 * CHECK_EVERY_S:
            self._due_at = min(self._due_at, self._context.clock() + max(left_s, CHECK_GAP_S))
            self._wake.set()

    # -- deciding about one task -------------------------------------------------------------------------------------

    def _evaluate(self, key: str, task: OpenTask, now_ms: int | None = None) -> None:
        """Queue the task, end it, or let it wait.

        ``now_ms`` is the time of the shared clock. Without it no deadline counts as passed, since one wrong clock must
        not start or end a task.
        """
        head = task.head
        now_s = self._context.clock()
        task.recheck_ms = None
        task.recheck_s = None
        if head.start_ms is not None and now_ms is not None and now_ms >= head.start_ms:
            task.is_due = True
        if task.is_writing:
            return
        if task.assignee is not None:
            fate = self._fate_of(task.assignee)
            # The head does not show its start yet. A decision by the head would give the task to a second node.
            if fate == "alive":
                return
            task.lose_assignee(fate)
        if task.is_parked and self._stays_parked(key, task, now_ms):
            self.queue.discard(key)
            return
        owner = self._fate_of(node_id(head.owner)) if head.owner else task.assignee_fate
        if owner == "alive" and task.is_owner_lost:
            owner = "lost"
        if owner == "alive" and task.is_with_owner:
            self.queue.discard(key)
            return
        if self._must_wait(key, task):
            task.recheck_s = now_s
            self.queue.discard(key)
            return

        situation = self._situation(task, owner, now_s, now_ms)
        decision = decide(head, situation)
        is_orphaned = self._is_orphaned(task, owner, decision)
        # These depend on the time or on the agents, so the decision can change although the record does not.
        if situation.is_delayed or head.request == "cancel" or is_orphaned:
            task.recheck_s = now_s
        if is_orphaned and now_s - self._arrived_at > ORPHAN_S:
            self._start_write(key, task, self._mark_orphaned(task.header, head))
            return
        match decision:
            case Assign():
                self._enqueue(key, task, decision.cause, is_ttl_checked=now_ms is not None)
            case Finish():
                self._start_write(key, task, self._finisher.finish(task, decision.entry))
            case Compensate():
                self._start_write(key, task, self._run_undos(key, task))
            case Wait():
                task.recheck_ms = decision.until_ms
                if task.is_early and decision.until_ms is not None:
                    self._wake_for_start(decision.until_ms - self._context.now_ms())
                self.queue.discard(key)

    def _stays_parked(self, key: str, task: OpenTask, now_ms: int | None) -> bool:
        """Whether a parked task is left alone. If so, plan the check of its deadline."""
        parked = task.head.parked
        assert parked is not None
        owner = self._context.peers.get(node_id(task.head.owner))
        # An owner that has failed is replaced as usual, so that the failure shows in the state of the task.
        if owner is not None and owner.state == "down":
            return False
        if parked.until_ms is None:
            return True
        wake_ms = parked.until_ms - WAKE_EARLY_MS
        # Whatever the clocks show, no more than the whole duration can be left.
        latest_s = task.released_at + (parked.duration_ms - WAKE_EARLY_MS) / 1000
        if self._context.clock() >= latest_s or (now_ms is not None and now_ms >= wake_ms):
            task.is_woken = True
            self._unpark(key)
            return False
        task.recheck_ms = wake_ms
        task.recheck_s = latest_s
        return True

    def _unpark(self, key: str) -> None:
        # Its owner was not asked about it meanwhile, and may have restarted.
        self._unparked[key] = None
        self._wake.set()

    def _fate_of(self, node: NodeId) -> Owner:
        peer = self._context.peers.get(node)
        if peer is None:
            return "timeout"
        if peer.is_present:
            return "alive"
        if peer.state == "left":
            return "left"
        return "closed" if peer.cause == "closed" else "timeout"

    def _must_wait(self, key: str, task: OpenTask) -> bool:
        """Whether other nodes may be continuing the task, unknown to this one, or may have better clocks."""
        head = task.head
        config = task.header.config
        now = self._context.clock()
        if not head.owner and now < task.not_before:
            return True
        # A node that has just started has not heard of all members, and would take a healthy owner for dead.
        if head.owner and self._members.is_expected(node_id(head.owner)):
            return True
        if task.header.is_restored and head.request != "cancel":
            return True
        if not self._records.keeper.may_continue(key):
            return True
        if not self._members.missing(config):
            return False
        # A minority cannot commit an outcome. Nor may it let a task expire, since all of its clocks may be wrong.
        if head.state in ENDED or self._seems_expired(head):
            return True
        return self._members.minority_wait_s(config) > 0

    def _seems_expired(self, head: Head) -> bool:
        """Whether its ttl has passed by this node's own clock."""
        return head.until_ms is not None and self._context.now_ms() >= head.until_ms

    def _situation(self, task: OpenTask, owner: Owner, now_s: float, now_ms: int | None) -> Situation:
        head = task.head
        former_owners = set(head.silent) - {head.owner}
        # A new member or agent ends the delay, since it may be able to run what the last owner has released.
        is_delayed = now_s < task.released_at + head.delay_ms / 1000 and not self._has_new_code(task.released_at)
        # While this node stops, the agents may all be stopping with it. The clean-up can run when they return.
        can_run = head.request != "cancel" or task.kind in self._agents() or self._members.is_stopping(self._members.me)
        return Situation(
            owner=owner,
            now_ms=now_ms or 0,
            is_committed=task.is_committed,
            still_silent=sum(self._fate_of(node_id(former)) != "alive" for former in former_owners),
            is_delayed=is_delayed,
            can_run=can_run,
            is_restored=task.header.is_restored,
            is_early=task.is_early,
            is_exposed=self._context.namespace is None and self._context.rights.is_private(head.namespace),
        )

    def _is_orphaned(self, task: OpenTask, owner: Owner, decision: Decision) -> bool:
        """Whether it seems to run, since its owner is present, while no node will continue it soon."""
        if owner != "lost" or task.head.state != "processing" or isinstance(decision, Finish):
            return False
        return isinstance(decision, Wait) or task.kind not in self._agents()

    def _enqueue(self, key: str, task: OpenTask, cause: str, *, is_ttl_checked: bool) -> None:
        head = task.head
        if not head.starts:
            task.recheck_ms = head.until_ms
            # An expired task must not begin, and only the shared clock may end it. So it waits for the next check.
            if not is_ttl_checked and self._seems_expired(head):
                self.queue.discard(key)
                return
        task.cause = cause
        # The retry period of a step runs on while its task has no owner, so that task must not wait behind a backlog.
        due_ms = 0 if head.has_failed_try else head.queued_ms or head.start_ms or head.at_ms
        self.queue.add(task.kind, Order(head.priority, due_ms, key))
        self._wake.set()

    # -- writing in place of an owner --------------------------------------------------------------------------------

    def _start_write(self, key: str, task: OpenTask, work: Coroutine[Any, Any, None]) -> None:
        """Run ``work``, which writes to the record of a task that no node runs."""

        async def write() -> None:
            try:
                await work
            except MeshError as failed:
                log.info("writing to the task %s failed; retrying: %s", task.id, failed)
            finally:
                # Changes were not evaluated during the write, and no further one may follow.
                task.is_writing = False
                task.recheck_s = self._context.clock() + CHECK_EVERY_S

        task.is_writing = True
        self.queue.discard(key)
        self._context.spawn(write(), "end of a task")

    async def _run_undos(self, key: str, task: OpenTask) -> None:
        if self._open.get(key) is task:
            task.compensation = asyncio.current_task()
            await self._compensate(self._store.journal(task.header))

    async def _mark_orphaned(self, header: Header, head: Head) -> None:
        journal = self._store.journal(header)
        await journal.finish(StateChanged("recovering"), lambda: journal.status.count == head.count)

    # -- offers ------------------------------------------------------------------------------------------------------

    def _send_offers(self) -> None:
        """Offer waiting tasks to agents with slots, and announce the remaining ones to agents that are full."""
        if not self.queue:
            return
        agents = self._agents()
        batches = self._fill_slots(agents)
        waiting: dict[NodeId, dict[Kind, Order]] = defaultdict(dict)
        for order, kind in self.queue.firsts():
            for agent in self._takers(agents, kind):
                waiting[agent.node][kind] = order
        for node, firsts in waiting.items():
            # A full node reports its next slot to the coordinator whose task is first in line. So it must learn of a
            # new first task, even by a message without offers.
            announced = self._announced.get(node, {})
            if any(kind not in announced or order < announced[kind] for kind, order in firsts.items()):
                batches.setdefault(node, [])
        for node, offers in batches.items():
            self._announced[node] = waiting[node]
            for start in range(0, max(1, len(offers)), OFFERS_MAX):
                self._context.spawn(self._offer(node, offers[start : start + OFFERS_MAX]), "offer of tasks")

    def _fill_slots(self, agents: Candidates[Agent]) -> dict[NodeId, list[Offer]]:
        """Take tasks from the queue while there are slots for them, and return their offers by node."""

        def has_slot(kind: Kind) -> bool:
            return any(self._has_slot(agent, kind) for agent in self._takers(agents, kind))

        # Other nodes may have run a task while this one was frozen. With a grant it would begin again, unchecked.
        may_grant = not self._records.repair.was_frozen
        batches: dict[NodeId, list[Offer]] = defaultdict(list)
        while first := self.queue.pop(has_slot):
            key = first.key
            takers = self._takers(agents, first.kind)
            # A paused agent is the last choice, since the task has to wait there.
            accepts_pause = not any(map(self._slots, takers))
            if self._outdated and not accepts_pause:
                takers = self._prefer_current(takers)
            agent = max(takers, key=self._slots_in_pause) if accepts_pause else self._choose(takers, key)
            self._failing.breakers.began(first.kind.work, str(agent.node), self._context.clock())
            if accepts_pause:
                self._free_in_pause[agent] -= 1
            elif self._slots(agent) > 0:
                self._free[agent] -= 1
            else:
                self._freed[agent] -= 1
            offer = self._assign(key, first.kind, agent, may_grant=may_grant, accepts_pause=accepts_pause)
            batches[agent.node].append(offer)
        return batches

    def _takers(self, agents: Candidates[Agent], kind: Kind) -> list[Agent]:
        """Return the agents that may get a task of this kind now."""
        candidates = agents.get(kind, [])
        if not self._failing.has_failures(kind.work):
            return candidates
        nodes = {str(agent.node) for agent in candidates}
        excluded = self._failing.excluded(kind.work, nodes, self._context.clock())
        return [agent for agent in candidates if str(agent.node) not in excluded]

    def _assign(self, key: str, kind: Kind, agent: Agent, *, may_grant: bool, accepts_pause: bool) -> Offer:
        """Make the node of ``agent`` the assignee. If the offer has the record's lines, it grants the first ballot."""
        task = self._open[key]
        keeper = self._records.keeper
        row = keeper.store.open.get(key) if may_grant and key in keeper.grantable else None
        # Two writers with the first ballot could store different lines under one number and term.
        keeper.grantable.discard(key)
        if row is None or not row.lines:
            # The assignee will read the record from its keepers. Heads and notes could make the message too large.
            row = Row(replace(task.header, head=b"", notes={}), [])
        task.agent = agent
        task.assignee = agent.node
        task.is_granted = bool(row.lines)
        return Offer(
            id=key,
            namespace=kind.namespace,
            agent=agent.name,
            name=kind.name,
            version=kind.version,
            epoch=task.head.epoch + 1,
            cause=task.cause,
            row=encode(row),
            accepts_pause=accepts_pause,
        )

    def _slots(self, agent: Agent) -> int:
        return self._free.get(agent, 0)

    def _slots_in_pause(self, agent: Agent) -> int:
        return self._free_in_pause.get(agent, 0)

    def _has_slot(self, agent: Agent, kind: Kind) -> bool:
        return self._slots(agent) > 0 or (kind.is_takeover and self._slots_in_pause(agent) > 0)

    def _prefer_current(self, agents: list[Agent]) -> list[Agent]:
        """Leave out the agents of outdated runners, unless all others are full."""
        current = [agent for agent in agents if agent.node not in self._outdated]
        if len(current) == len(agents):
            return agents
        if available := [agent for agent in current if self._slots(agent) > 0 or self._freed[agent] > 0]:
            return available
        # A full agent reports new slots only while tasks wait, and none waits while an outdated one takes them.
        now = self._context.clock()
        unknown = [agent for agent in current if now - self._reported_at.get(agent.node, now) > SLOTS_FRESH_S]
        for agent in unknown:
            self._free[agent] = self._limits[agent]
            self._reported_at.pop(agent.node, None)
        return unknown or agents

    def _choose(self, agents: list[Agent], key: str) -> Agent:
        """Return one of the agents that have most slots. The key breaks ties, so that tasks are spread."""
        me = self._context.id
        # Another node saves a write. It can begin before its start is written, since this node would know if the task
        # ended its process.
        candidates = [agent for agent in agents if agent.node != me and self._slots(agent) > 0]
        if not candidates:
            # While no task waits, an agent reports its slots only in answer to an offer. After a burst all others
            # would seem full for ever.
            candidates = [agent for agent in agents if agent.node != me and self._freed[agent] > 0]
        if not candidates:
            candidates = agents
        most = max(map(self._slots, candidates))
        best = [agent for agent in candidates if self._slots(agent) == most]
        return best[crc32(key.encode()) % len(best)]

    def _agents(self) -> Candidates[Agent]:
        """Return the agents that take tasks now, by the kinds that they can run."""
        if self._agents_by_kind is None:
            self._agents_by_kind = self._read_directory()
            offered = {(kind, agent) for kind, agents in self._agents_by_kind.items() for agent in agents}
            if not offered <= self._offered:
                self._new_code_at = self._arrived_at
            self._offered = offered
        # An agent counts as idle until it has reported its slots, or it would never get a first offer.
        for agent, limit in self._limits.items():
            self._free.setdefault(agent, limit)
        return self._agents_by_kind

    def _has_new_code(self, since: float) -> bool:
        """Whether a member or an offer is new. Other changes of agents do not count: each replay changes their load."""
        self._agents()
        return self._new_code_at > since

    def _read_directory(self) -> Candidates[Agent]:
        """Return the agents by kind, and note their limits."""
        by_kind: dict[Kind, list[Agent]] = defaultdict(list)
        functions: dict[Agent, set[str]] = defaultdict(set)
        self._limits = {}
        self._outdated = set()
        for record in self._directory.records():
            peer = self._context.peers.get(record.node.id)
            if peer is None or not peer.is_present or peer.status == "stopping" or not record.is_callable:
                continue
            if any(entry.is_outdated for entry in self._directory.on_node(record.node.id)):
                self._outdated.add(record.node.id)
            for offer in record.tasks:
                functions[Agent(record.node.id, record.namespace, record.name, offer.name)].add(offer.function)
            # A task may leave the version or the agent open, so each function is also listed under None for these.
            versions = [(offer.name, version) for offer in record.tasks for version in (None, offer.version)]
            for name, version in dict.fromkeys(versions):
                agent = Agent(record.node.id, record.namespace, record.name, name)
                self._limits[agent] = record.limit or AT_ONCE
                for agent_name in (None, record.name):
                    by_kind[Kind(record.namespace, name, version, agent_name)].append(agent)
        return Candidates(dict(by_kind), functions)

    async def _offer(self, node: NodeId, offers: list[Offer]) -> None:
        """Send the offers, and evaluate again the tasks that ``node`` refuses."""
        firsts = self._announced.get(node, {})
        waiting = [Waiting(kind.namespace, kind.qualified_name, order) for kind, order in firsts.items()]
        takeovers = [order.key for kind, order in firsts.items() if kind.is_takeover]
        body = msgspec.to_builtins(Offers(offers, waiting, takeovers), builtin_types=(bytes,))
        try:
            answer = await self._context.request(node, OFFER, body, timeout=ANSWER_S)
        except MeshError as failed:
            log.info("%s did not respond to an offer of %d tasks: %s", node.short, len(offers), failed)
            self._forget_slots(node)
            # Perhaps only the answer was lost. The node stays the assignee until it is down or denies running them.
            self._ask_owners_soon()
            return
        taken = msgspec.convert(answer, Taken)
        self._note_slots(node, taken.free)
        for offer in offers:
            task = self._open.get(offer.id)
            if task is None or offer.id in taken.ids or task.assignee != node:
                continue
            # A node that refuses has not used the first ballot. It can be granted again, unless a claim has fenced it.
            if task.is_granted and not task.header.promised:
                self._records.keeper.grantable.add(offer.id)
            task.assignee = None
            self._evaluate(offer.id, task)

    # -- owners ------------------------------------------------------------------------------------------------------

    def _ask_owners_soon(self) -> None:
        self._asked_at = -ASK_EVERY_S

    def _ask_owners(self, about: Iterable[str]) -> None:
        """Ask each owner whether it still runs its tasks. A node can lose them without ever being reported down."""
        owned: dict[NodeId, list[str]] = defaultdict(list)
        for key in about:
            owner = self._open[key].expected_node() if key in self._open else None
            if owner is not None and self._fate_of(owner) == "alive":
                owned[owner].append(key)
        for owner, keys in owned.items():
            for start in range(0, len(keys), HELD_MAX):
                # This cannot be left to ``_ask``: by the time that runs, a task may have been offered to another node.
                before = {key: self._assignment(key) for key in keys[start : start + HELD_MAX]}
                self._context.spawn(self._ask(owner, before), "question to an owner of tasks")

    def _assignment(self, key: str) -> Assignment:
        task = self._open[key]
        return Assignment(task.head, task.assignee)

    async def _ask(self, owner: NodeId, before: dict[str, Assignment]) -> None:
        try:
            held = set(await self._context.request(owner, HELD, list(before), timeout=ANSWER_S))
        except NoHandler:
            # It has restarted without agents.
            held = set()
        except MeshError:
            # It may still run them. It is asked again, unless it is reported down first.
            return
        for key, assignment in before.items():
            task = self._open.get(key)
            if task is None or key in held:
                continue
            # The task may have moved meanwhile, and a former owner must not answer for the new one.
            if self._assignment(key) != assignment:
                continue
            if task.assignee is None:
                task.is_owner_lost = True
            else:
                task.lose_assignee("lost")
            self._evaluate(key, task)
