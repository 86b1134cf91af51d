"""The safety properties of Raft (Ongaro 2014, figure 3.2), checked on the servers of one group after every step.

The checker remembers all entries that it has seen, so checking a server costs only as much as has changed there.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass
from typing import NamedTuple

from gossamer.mesh.extensions.consensus.raft.interface import Role
from gossamer.mesh.extensions.consensus.raft.machine import Raft
from gossamer.mesh.extensions.consensus.raft.wire import Config, LogEntry, ServerId
from gossamer.sim.base.verdict import Violated


class _KnownEntry(NamedTuple):
    """An entry, and what its index and term imply."""

    entry: LogEntry
    prev_term: int
    config: Config


@dataclass(slots=True)
class _ServerState:
    """The state of a server at its last check."""

    raft: Raft
    state: tuple[object, ...] = ()
    term: int = 0
    commit: int = 0
    is_leader: bool = False
    last_index: int = 0
    last_term: int = 0


def shown(server: ServerId) -> str:
    return server.decode() if server.isalnum() else server.hex()[:8]


class RaftInvariants:
    """Checks the servers of one group. Call ``check`` with each after every step; it raises ``Violated``."""

    def __init__(self) -> None:
        self.leaders: dict[int, ServerId] = {}  # by term
        self.committed: dict[int, int] = {}  # the term of each committed entry, by index
        self.commit = 0  # the highest commit index of any server
        self._entries: dict[tuple[int, int], _KnownEntry] = {}  # by index and term
        self._commits: list[tuple[int, int]] = []  # a term, and an index that was committed in it or before; both rise
        self._seen: dict[ServerId, _ServerState] = {}

    def check(self, raft: Raft) -> None:
        log = raft.log
        last = (log.last_index, log.last_term)
        state = (raft.term, raft.role, raft.commit, last, log.base, log.config)
        seen = self._seen.get(raft.me)
        if seen is None or seen.raft is not raft:
            # A restart creates a new ``Raft``, whose commit index may be lower.
            seen = _ServerState(raft)
            self._seen[raft.me] = seen
        elif seen.state == state:
            return
        name = shown(raft.me)
        is_leader = raft.role is Role.LEADER
        if raft.term < seen.term or raft.commit < seen.commit:
            raise Violated(f"the term or the commit index of {name} decreased")
        if is_leader and self.leaders.setdefault(raft.term, raft.me) != raft.me:
            raise Violated(f"election safety: {name} and {shown(self.leaders[raft.term])} both lead term {raft.term}")
        is_extended = self._has(raft, seen.last_index, seen.last_term)
        if is_leader and seen.is_leader and raft.term == seen.term and not is_extended:
            raise Violated(f"leader append-only: {name} removed its entry {seen.last_index}")
        self._check_log(raft, seen.last_index if is_extended else 0)
        self._check_commit(raft, seen.commit if is_extended else 0)
        seen.state = state
        seen.term = raft.term
        seen.commit = raft.commit
        seen.is_leader = is_leader
        seen.last_index = log.last_index
        seen.last_term = log.last_term
        if is_leader:
            self._check_complete(raft)

    @staticmethod
    def _has(raft: Raft, index: int, term: int) -> bool:
        return index < raft.log.base or raft.log.term_at(index) == term

    def _check_log(self, raft: Raft, after: int) -> None:
        log = raft.log
        name = shown(raft.me)
        snapshot = log.snapshot
        known = self._entries.get((snapshot.index, snapshot.term))
        if known is not None and known.config != snapshot.config:
            raise Violated(f"the snapshot of {name} has {snapshot.config}, but its entries give {known.config}")
        for entry in log.between(max(after, log.base), log.last_index):
            prev_term = log.term_at(entry.index - 1)
            assert prev_term is not None
            before = self._entries.get((entry.index - 1, prev_term))
            current = _KnownEntry(entry, prev_term, entry.config or (before or snapshot).config)
            first = self._entries.setdefault((entry.index, entry.term), current)
            # If each entry has the same content and predecessor on all servers, the logs match by induction.
            if first.entry != entry or first.prev_term != prev_term:
                raise Violated(f"log matching: the log of {name} differs from the others up to {entry}")
        config = self._entries.get((log.last_index, log.last_term), snapshot).config
        if raft.config != config:
            raise Violated(f"{name} uses {raft.config}, but its log gives {config}")

    def _check_commit(self, raft: Raft, after: int) -> None:
        for index in range(max(after, raft.log.base, 1), raft.commit + 1):
            term = raft.log.term_at(index)
            if term is None or self.committed.setdefault(index, term) != term:
                raise Violated(
                    f"state machine safety: {shown(raft.me)} commits entry {index} of term {term}, "
                    f"and another server that of term {self.committed.get(index)}"
                )
        if raft.commit > self.commit:
            self.commit = raft.commit
            previous_term, _ = self._commits[-1] if self._commits else (0, 0)
            self._commits.append((max(raft.term, previous_term), raft.commit))

    def _check_complete(self, leader: Raft) -> None:
        if count := bisect_right(self._commits, (leader.term, self.commit)):
            _, index = self._commits[count - 1]
            if not self._has(leader, index, self.committed[index]):
                raise Violated(
                    f"leader completeness: {shown(leader.me)} leads term {leader.term} without committed entry {index}"
                )
