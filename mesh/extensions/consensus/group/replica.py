"""Runs Raft on a voter: its timer, its disk, its messages, and the calls that it serves as the leader."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import cast

from msgspec import msgpack

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.consensus.group.directory import Directory
from gossamer.mesh.extensions.consensus.group.disk import DISK_FAILS, LOST, REJOINS, RESTORED, Disk, Head
from gossamer.mesh.extensions.consensus.group.events import VoterFailed, VotersLeaderChanged
from gossamer.mesh.extensions.consensus.group.sessions import ReplicatedState
from gossamer.mesh.extensions.consensus.group.wire import (
    Advance,
    Batch,
    Change,
    Commands,
    Consensus,
    Note,
    Opened,
    OpenSession,
    Refused,
    Report,
    Results,
    Roster,
    batches,
    node_of,
)
from gossamer.mesh.extensions.consensus.raft.interface import Diverged, RaftError, Ready, Role, Settings, Stored
from gossamer.mesh.extensions.consensus.raft.machine import Raft
from gossamer.mesh.extensions.consensus.raft.wire import Config
from gossamer.transport.base import SECOND, Timer
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import UpkeepCall

SETTINGS = Settings(commit_delay_ns=2_000_000)  # saves two messages for each single write
LOG_BYTES_MIN = 2 << 20  # a log is compacted when it has this size, and at least that of its snapshot
CAUGHT_UP_ENTRIES = 64  # a learner that lags by no more may vote
PAUSED_S = 0.25  # how often a paused voter checks whether it may continue
_encode = msgpack.Encoder().encode


class Replica:
    """One voter or learner. While its disk fails or its group is not valid, it pauses like a frozen process.

    ``on_leader`` receives each new term and leader.
    """

    def __init__(
        self,
        context: Context,
        directory: Directory,
        disk: Disk,
        state: ReplicatedState,
        *,
        head: Head,
        stored: Stored,
        send: Callable[[NodeId, Note], bool],
        on_leader: Callable[[int, NodeId], None],
    ) -> None:
        self._context = context
        self._directory = directory
        self._disk = disk
        self._send = send
        self._on_leader = on_leader
        self.head = head
        self.state = state
        self.group = head.charter.group
        self.raft: Raft = Raft(head.voter, stored, SETTINGS, context.rng("raft"), self._now())
        self._run = context.rng("voters").getrandbits(48)
        self._serial_at_start = self._serial = head.serial
        self._proposed: dict[int, tuple[NodeId, Batch]] = {}  # by index; Raft bounds what is not committed
        self._due: list[tuple[int, bytes]] = []  # commands of the state machine that Raft has not accepted yet
        self._peeks: dict[asyncio.Future[bytes | None], bytes] = {}  # bounded by the handlers of the node
        self._term_led = 0  # in which this voter serves as the leader
        self._leader_term = 0
        self._reported = ""
        self.listed_at = 0  # the index of the latest configuration that named this voter
        self._timer: Timer | None = None
        self._timer_at = 0
        self._step: Timer | None = None
        self._is_open = False

    def start(self) -> None:
        """Begin to take part. Call this once the head of the log is on disk."""
        self._is_open = True
        self._work()

    def close(self) -> None:
        """Take no further part."""
        self._is_open = False
        for timer in (self._timer, self._step):
            if timer is not None:
                timer.cancel()
        self._resign()
        self._wake_peeks(everyone=True)

    @property
    def is_open(self) -> bool:
        return self._is_open

    @property
    def problem(self) -> str:
        """Why this voter takes no part, in a few words."""
        return self.head.problem or (DISK_FAILS if self._disk.table.fault else "")

    @property
    def is_active(self) -> bool:
        return self._is_open and not self.problem and self.group in self._directory.groups

    @property
    def is_leader(self) -> bool:
        """Whether it leads, and has applied all entries of earlier terms."""
        return self._term_led == self.raft.term and self.raft.role is Role.LEADER and self.is_active

    @property
    def has_leader(self) -> bool:
        return self.raft.leader is not None and self.is_active

    def _now(self) -> int:
        return round(self._context.heartbeat_clock() * SECOND)

    # -- Raft

    def receive(self, note: Consensus) -> None:
        """Handle a message of another voter."""
        if not self.is_active:
            return
        run, serial = note.seen
        if run != self._run and serial > self._serial_at_start:
            self.fail(RESTORED)  # before the message counts: this disk may have forgotten a vote or an entry
            return
        if note.writes[1] > self.head.seen.get(note.sender, (0, 0))[1]:
            self.head.seen[note.sender] = note.writes
        try:
            self.raft.receive(note.sender, note.message, self._now())
        except Diverged:
            self.fail("has a log that contradicts the leader's")
        if self.raft.has_lost_data:
            self.fail(LOST)
        self._work_soon()

    def fail(self, problem: str) -> None:
        """Never take part with this log again."""
        self.head.problem = problem
        self._disk.write_head(self.head)
        self._work_soon()

    def on_members(self) -> None:
        """Elect a new leader at once if the process of the old one has ended."""
        if (leader := self.raft.leader) is not None:
            peer = self._context.peers.get(node_of(leader))
            if peer is not None and not peer.is_present:
                self.raft.peer_ended(leader, self._now())
                self._work_soon()

    def _work_soon(self) -> None:
        """Schedule Raft's work, so that all input of one loop iteration shares a write and a message."""
        if self._step is None and self._is_open:
            self._step = self._context.call_later(0, self._work)

    def _on_timer(self) -> None:
        self._timer = None
        if self.is_active:
            self.raft.tick(self._now())
            if self.is_leader:
                self._lead()
        self._work()

    def _on_saved(self, serial: int) -> None:
        self._serial = serial
        self.raft.written(self._now())
        self._work()

    def _work(self) -> None:
        self._step = None
        if not self._is_open:
            return
        raft = self.raft
        now = self._now()
        self._report_problem()
        if raft.me in raft.config.servers:
            self.listed_at = raft.log.config_index
        if self.is_active:
            self._perform(raft.ready(now))
            at = raft.deadline
        else:
            self._resign()
            self._wake_peeks(everyone=True)
            at = now + int(PAUSED_S * SECOND)
        if self._timer is None or at < self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            # A microsecond more, so that rounding never makes the timer early.
            self._timer = self._context.call_later(max(0, at - now) / SECOND + 1e-6, UpkeepCall(self._on_timer))
            self._timer_at = at

    def _report_problem(self) -> None:
        if (problem := self.problem) != self._reported:
            self._reported = problem
            name = self._context.node.name
            if problem and problem != REJOINS:
                remedy = f"run `gossamer voters replace {name} {name}`" if self.head.problem else "free up disk space"
                self._context.emit(VoterFailed(problem, remedy))

    def _perform(self, ready: Ready) -> None:
        raft = self.raft
        head = self.head
        for receiver, message in ready.messages:
            seen = head.seen.get(receiver, (0, 0))
            note = Consensus(self.group, head.voter, receiver, (self._run, self._serial), seen, message)
            self._send(node_of(receiver), note)
        if ready.write is not None:
            if ready.write.snapshot is not None:
                head.seen = {voter: each for voter, each in head.seen.items() if voter in raft.config.servers}
            self._disk.write(head, ready.write, partial(self._on_saved, head.serial + 1))
        if ready.snapshot is not None:
            self.state.restore(ready.snapshot.data)
        for entry in ready.committed:
            results = self.state.apply(entry.index, entry.data) if entry.data else []
            if entry.term == self._term_led and (waiting := self._proposed.pop(entry.index, None)) is not None:
                self._answer(*waiting, entry.index, results)
        self._follow_role()
        for sender, batch in cast("list[tuple[NodeId, Batch]]", ready.reads):
            read = self.state.machine.read
            now = self._context.heartbeat_clock()
            self._answer(sender, batch, 0, [(number, read(query, now)) for number, query in batch.items])
        for sender, batch in cast("list[tuple[NodeId, Batch]]", ready.failed_reads):
            self._send(sender, Refused(batch.attempt, "unavailable"))
        if self._peeks and (ready.committed or ready.snapshot or raft.leader is None):
            self._wake_peeks(everyone=raft.leader is None)
        log = raft.log
        if ready.committed and (
            log.bytes_between(log.snapshot.index, raft.applied) >= max(LOG_BYTES_MIN, len(log.snapshot.data))
        ):
            raft.compact(self.state.snapshot())
            self._work_soon()

    def _follow_role(self) -> None:
        raft = self.raft
        if self._term_led and not self.is_leader:
            self._resign()
        if raft.is_established and not self._term_led:
            self._term_led = raft.term
            self.state.machine.lead(self._context.heartbeat_clock())
            self._lead()
        if raft.leader is not None and raft.term > self._leader_term:
            self._leader_term = raft.term
            self._context.emit(VotersLeaderChanged(self._directory.name(raft.leader), raft.term))
            self._on_leader(raft.term, node_of(raft.leader))

    # -- the leader

    def _lead(self) -> None:
        """What the leader does by itself, at each tick."""
        raft = self.raft
        directory = self._directory
        if raft.log.config_index <= raft.commit and raft.log.config_index > directory.roster(self.group).index:
            known = directory.roster(self.group)
            roster = self._roster()
            if (known.voters, known.learners) != (roster.voters, roster.learners):
                directory.try_publish(self.head.charter, roster)
        self._due = self._due or [(0, each) for each in self.state.machine.due(self._context.heartbeat_clock())]
        with suppress(RaftError):  # the next tick tries again
            if (generation := directory.groups[self.group]) > self.state.generation:
                raft.propose(_encode(Advance(generation)))
                self._work_soon()
            for items in batches(self._due):
                raft.propose(_encode(Commands(0, 0, items)))
                del self._due[: len(items)]
                self._work_soon()

    def _resign(self) -> None:
        proposed = self._proposed
        self._proposed = {}
        self._due = []
        self._term_led = 0
        for sender, batch in proposed.values():
            self._send(sender, Refused(batch.attempt, "deposed"))

    def serve(self, sender: NodeId, batch: Batch) -> bool:
        """Begin the calls of a member. False: nothing was done."""
        # After a choice between groups, no number is given out before the state has entered the new generation.
        generation = max(batch.generation, self._directory.groups.get(self.group, 0))
        if not self.is_leader or self._directory.group != self.group or generation > self.state.generation:
            return False
        try:
            if batch.kind == "read":
                self.raft.read((sender, batch))
            else:
                entry = OpenSession() if batch.kind == "open" else Commands(batch.session, batch.floor, batch.items)
                self._proposed[self.raft.propose(_encode(entry))] = sender, batch
        except RaftError:
            return False
        self._work_soon()
        return True

    def _answer(self, sender: NodeId, batch: Batch, index: int, results: list[tuple[int, bytes]] | None) -> None:
        if results is None:
            self._send(sender, Refused(batch.attempt, "expired"))
        elif batch.kind == "open":
            self._send(sender, Opened(self.group, batch.attempt, index))
        else:
            for items in batches(results):
                self._send(sender, Results(items))

    def change(self, request: Change) -> None:
        """Begin one step of a change if that is possible now. The caller looks at the result, and repeats it."""
        raft = self.raft
        voter = request.voter
        if not self.is_leader or request.index != raft.log.config_index:
            return
        voters = tuple(each for each in raft.config.voters if each != voter)
        learners = tuple(each for each in raft.config.learners if each != voter)
        if request.step == "learn":
            learners += (voter,)
        elif request.step == "promote":
            if voter not in raft.followers or raft.followers[voter].match < max(1, raft.commit - CAUGHT_UP_ENTRIES):
                return
            voters += (voter,)
        with suppress(RaftError):
            raft.change(Config(voters, learners), self._now())
        self._work_soon()

    def transfer(self) -> bool:
        """Ask another voter to lead. False: this one does not lead, or there is no other one."""
        raft = self.raft
        if not self.is_active or raft.role is not Role.LEADER:
            return False
        others = [each for each in raft.followers if each in raft.config.voters and self._stays(node_of(each))]
        if others and raft.successor not in others:
            best = max(others, key=lambda each: (raft.followers[each].round, raft.followers[each].match))
            raft.transfer(best, self._now())
            self._work_soon()
        return bool(others)

    def _stays(self, node: NodeId) -> bool:
        peer = self._context.peers.get(node)
        return peer is not None and peer.is_present and not peer.status

    # -- any voter

    def _roster(self) -> Roster:
        config = self.raft.config
        names = {each: self._directory.name(each) for each in config.servers}
        return Roster(self.raft.log.config_index, config.voters, config.learners, names)

    def report(self) -> Report:
        raft = self.raft
        log = raft.log
        is_leader = self.is_leader
        return Report(
            self.group,
            self.head.voter,
            self.problem,
            raft.term,
            is_leader,
            raft.commit,
            (log.last_term, log.last_index),
            self._roster() if is_leader else None,
            log.config_index <= raft.commit,
        )

    async def peek(self, query: bytes, wait_s: float) -> tuple[bool, bytes | None]:
        """Whether this voter can serve the query, and the result. To wait for news, it needs a leader."""
        if not self.raft.applied or self.head.problem:
            return False, None
        if (result := self.state.machine.peek(query)) is not None or not wait_s:
            return True, result
        if self.has_leader:
            future: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()
            self._peeks[future] = query
            try:
                await asyncio.wait([future], timeout=wait_s)
            finally:
                del self._peeks[future]
            result = future.result() if future.done() else None
        return result is not None or self.has_leader, result

    def _wake_peeks(self, *, everyone: bool) -> None:
        for future, query in self._peeks.items():
            if not future.done() and ((result := self.state.machine.peek(query)) is not None or everyone):
                future.set_result(result)
