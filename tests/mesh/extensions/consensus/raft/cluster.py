"""Raft servers with the smallest possible shell, in virtual time. Everything is checked after every step."""

from __future__ import annotations

import zlib
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from heapq import heappop, heappush
from itertools import count
from random import Random

from gossamer.mesh.extensions.consensus.raft.interface import Ready, Role, Settings, Stored, Write
from gossamer.mesh.extensions.consensus.raft.machine import Raft
from gossamer.mesh.extensions.consensus.raft.wire import (
    Append,
    Appended,
    Config,
    Message,
    RequestVote,
    Snapshot,
    SnapshotPart,
    Vote,
)
from gossamer.sim.base.verdict import Violated
from tests.sim.checkers.consensus import RaftInvariants, shown

MS = 1_000_000
SETTINGS = Settings(  # one entry in a message, and a snapshot in three parts
    heartbeat_ns=30 * MS, election_ns=100 * MS, takeover_ns=8 * MS, message_bytes_max=40, trailing_bytes_max=0
)
STATE_BYTES = 100
FIRST_STATE = bytes(STATE_BYTES)


def next_state(state: bytes, command: bytes) -> bytes:
    """A hash of all commands so far. No two of its parts are equal, so a wrongly assembled snapshot shows."""
    return b"%0*d" % (STATE_BYTES, pow(zlib.crc32(state + command) + 2, 65537, 10**STATE_BYTES - 1))


@dataclass(eq=False)
class Server:
    id: bytes
    disk: Stored
    raft: Raft = field(init=False)
    is_up: bool = False
    is_frozen: bool = False
    is_disk_stalled: bool = False
    has_timer: bool = True  # scripts turn it off, and decide who begins an election
    write: Write | None = None
    timer_at: int | None = None
    clock_offset: int = 0
    state: bytes = b""
    applied: int = 0
    postponed: list[Callable[[], None]] = field(default_factory=list)

    @property
    def is_leader(self) -> bool:
        return self.is_up and self.raft.role is Role.LEADER

    @property
    def stored_last(self) -> tuple[int, int]:
        """The term and index at the end of the log on disk."""
        last = self.disk.entries[-1] if self.disk.entries else self.disk.snapshot
        return last.term, last.index

    @property
    def stored_config(self) -> Config:
        return next((each.config for each in reversed(self.disk.entries) if each.config), self.disk.snapshot.config)

    def has_stored(self, index: int, term: int | None) -> bool:
        position = index - self.disk.snapshot.index
        return position <= 0 or (position <= len(self.disk.entries) and self.disk.entries[position - 1].term == term)


@dataclass(eq=False)
class Read:
    floor: int  # what was committed anywhere when it began
    outcome: str = "waiting"


Packet = tuple[Server, Server, Message]


class Cluster:
    def __init__(self, voters: str = "abc", spares: str = "", *, seed: int = 0, settings: Settings = SETTINGS) -> None:
        self.rng, self.settings, self.now = Random(seed), settings, 0
        self.invariants = RaftInvariants()
        self.passes: Callable[[Server, Server, Message], bool] = lambda sender, receiver, message: True
        self.delays: Callable[[], list[int]] = lambda: [MS]  # one for each copy of a message
        self.disk_delay: Callable[[], int] = lambda: MS
        self.interrupts: Callable[[Server, Ready], bool] = lambda server, ready: False  # true if it crashed the server
        self.sent: list[Packet] = []
        self.dropped: list[Packet] = []
        self.servers: dict[bytes, Server] = {}
        self._states = {1: FIRST_STATE}
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._numbers = count()
        first = Snapshot(1, 1, Config(tuple(each.encode() for each in voters)), FIRST_STATE)
        for name in voters + spares:
            self.add(name.encode(), Stored(snapshot=first) if name in voters else Stored())

    def add(self, id: bytes, disk: Stored) -> Server:
        server = self.servers[id] = Server(id, disk)
        self.start(server)
        return server

    # Time

    def after(self, delay: int, action: Callable[[], None]) -> None:
        heappush(self._events, (self.now + delay, next(self._numbers), action))

    def run(self, ms: int, until: Callable[[], object] = lambda: False) -> bool:
        end = self.now + ms * MS
        while not until():
            if not self._events or self._events[0][0] > end:
                self.now = end
                return False
            self.now, _, action = heappop(self._events)
            action()
        return True

    def demand(self, what: str, ms: int, until: Callable[[], object]) -> None:
        if not self.run(ms, until):
            raise Violated(f"{what} did not happen within {ms} ms")

    def clock(self, server: Server) -> int:
        return self.now + server.clock_offset

    # Faults

    def start(self, server: Server) -> None:
        disk = replace(server.disk, entries=list(server.disk.entries))
        server.raft = Raft(server.id, disk, self.settings, self.rng, self.clock(server))
        server.is_up, server.timer_at, server.applied = True, None, 0
        self.step(server)

    def crash(self, server: Server, *, keeps_write: bool = False) -> None:
        if server.write is not None and keeps_write:
            server.disk.apply(server.write)
        server.is_up, server.is_frozen, server.write, server.postponed = False, False, None, []

    def report_end(self, ended: Server, to: Server) -> None:
        self._in(to, lambda: to.raft.peer_ended(ended.id, self.clock(to)))

    def resume(self, server: Server) -> None:
        """End a freeze, or a stall of the disk."""
        server.is_frozen = server.is_disk_stalled = False
        postponed, server.postponed = server.postponed, []
        for action in postponed:
            action()

    def connect(self, *groups: list[Server]) -> None:
        """From now on messages pass only within each group."""
        self.passes = lambda sender, receiver, _: any(sender in each and receiver in each for each in groups)

    # Clients

    def propose(self, server: Server, data: bytes = b"") -> int:
        index = server.raft.propose(data or b"%d" % next(self._numbers))
        self.step(server)
        return index

    def change(self, server: Server, voters: list[Server], learners: tuple[Server, ...] = ()) -> int:
        config = Config(tuple(each.id for each in voters), tuple(each.id for each in learners))
        index = server.raft.change(config, self.clock(server))
        self.step(server)
        return index

    def read(self, server: Server) -> Read:
        read = Read(self.invariants.commit)
        server.raft.read(read)
        self.step(server)
        return read

    def compact(self, server: Server) -> None:
        server.raft.compact(server.state)
        self.step(server)

    # The shell

    def _in(self, server: Server, action: Callable[[], None]) -> None:
        if server.is_frozen:
            server.postponed.append(lambda: self._in(server, action))
        elif server.is_up:
            action()
            self.step(server)

    def deliver(self, sender: Server, receiver: Server, message: Message) -> None:
        self._in(receiver, lambda: receiver.raft.receive(sender.id, message, self.clock(receiver)))

    def tick(self, server: Server) -> None:
        self._in(server, lambda: server.raft.tick(self.clock(server)))

    def step(self, server: Server) -> None:
        raft, commit = server.raft, self.invariants.commit
        ready = raft.ready(self.clock(server))
        self.invariants.check(raft)
        if self.invariants.commit > commit:
            self._check_commit_is_safe()
        self._apply(server, ready)
        if ready.write is not None:
            assert server.write is None
            server.write = ready.write
            self.after(self.disk_delay(), lambda: self._finish_write(server, ready.write))
        for receiver, message in ready.messages:
            if self.interrupts(server, ready):
                return
            self._check_promise(server, message)
            self._send(server, self.servers[receiver], message)
        if self.interrupts(server, ready):
            return
        at = max(self.now, raft.deadline - server.clock_offset)
        if server.timer_at is None or at < server.timer_at:
            server.timer_at = at
            self.after(at - self.now, lambda: self._ring(server, at))

    def _ring(self, server: Server, at: int) -> None:
        if server.timer_at == at:
            server.timer_at = None
            if server.has_timer or server.is_leader:
                self.tick(server)

    def _finish_write(self, server: Server, write: Write | None) -> None:
        if write is None or server.write is not write:
            return
        if server.is_disk_stalled or server.is_frozen:
            server.postponed.append(lambda: self._finish_write(server, write))
            return
        server.disk.apply(write)
        server.write = None
        self._check_commit_is_safe()
        self._in(server, lambda: server.raft.written(self.clock(server)))

    def _send(self, sender: Server, receiver: Server, message: Message) -> None:
        self.sent.append((sender, receiver, message))
        if not self.passes(sender, receiver, message):
            self.dropped.append((sender, receiver, message))
            return
        for delay in self.delays():
            self.after(delay, lambda: self.deliver(sender, receiver, message))

    def _apply(self, server: Server, ready: Ready) -> None:
        if ready.snapshot is not None:
            server.state, server.applied = ready.snapshot.data, ready.snapshot.index
            self._check_state(server)
        for entry in ready.committed:
            if entry.index != server.applied + 1:
                raise Violated(f"{shown(server.id)} applies entry {entry.index} after {server.applied}")
            server.state, server.applied = next_state(server.state, entry.data), entry.index
            self._check_state(server)
        for outcome, reads in (("answered", ready.reads), ("failed", ready.failed_reads)):
            for read in reads:
                assert isinstance(read, Read) and read.outcome == "waiting"
                read.outcome = outcome
                if outcome == "answered" and server.applied < read.floor:
                    raise Violated(f"stale read: {shown(server.id)} is at {server.applied} of {read.floor}")

    # What only a checker that sees disks and messages can check

    def _check_state(self, server: Server) -> None:
        if self._states.setdefault(server.applied, server.state) != server.state:
            raise Violated(f"{shown(server.id)} has another state than others after entry {server.applied}")

    def _check_promise(self, server: Server, message: Message) -> None:
        """A message promises only what a crash cannot take back."""
        state = server.disk.state
        match message:
            case Vote() | RequestVote() if state.term <= message.term and (
                state.term < message.term or state.voted_for is None
            ):
                raise Violated(f"{shown(server.id)} sends {message} before its vote is on disk")
            case Appended(term=term, match=index) if index and (
                state.term < term or not server.has_stored(index, server.raft.log.term_at(index))
            ):
                if state.term < term or index >= server.raft.log.base:
                    raise Violated(f"{shown(server.id)} sends {message} before that is on disk")
            case Append(entries=entries) if len(entries) > 1:
                assert sum(len(each.data) for each in entries) <= self.settings.message_bytes_max
            case SnapshotPart(part=part):
                assert len(part.data) <= self.settings.message_bytes_max

    def _check_commit_is_safe(self) -> None:
        """If all crashed now, no server could win an election without the committed entries.

        This finds a wrong commit when it is made, and not only in the rare run that overwrites it.
        """
        index = self.invariants.commit
        for server in self.servers.values():
            if index and not server.has_stored(index, self.invariants.committed[index]):
                voters, last = server.stored_config.voters, server.stored_last
                if 2 * sum(self.servers[each].stored_last <= last for each in voters) > len(voters):
                    raise Violated(f"{shown(server.id)} could be elected without the committed entry {index}")
