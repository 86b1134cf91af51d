"""The interface between the Raft core and its I/O layer (the shell): settings, stored state, work and errors."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum

from gossamer.mesh.extensions.consensus.raft.wire import HardState, LogEntry, Message, ServerId, Snapshot


class RaftError(Exception):
    """Root of this package. The call had no effect."""


class NotLeader(RaftError):
    """Only the leader can do this. ``leader`` is the server to ask, if one is known."""

    def __init__(self, leader: ServerId | None) -> None:
        super().__init__("this server is not the leader")
        self.leader = leader


class Busy(RaftError):
    """The leader cannot do this now. Try again after a later ``Ready``."""


class Diverged(RaftError):
    """The leader contradicts a committed entry, so servers have lost data and kept their ids. Stop this server."""


class Role(Enum):
    """The role of a Raft server. A learner is a follower that never begins an election."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """Raft's timeouts and limits. Timeouts decide how soon a group recovers; safety depends on no clock."""

    heartbeat_ns: int = 150_000_000  # a follower misses five before it begins an election
    election_ns: int = 750_000_000  # a follower waits one to two times this, so a silent leader is replaced within 2 s
    takeover_ns: int = 25_000_000  # between the voters' turns after `peer_ended`; guess: a round trip and two writes
    commit_delay_ns: int = 0  # how long a new commit index may wait for entries to travel with
    message_bytes_max: int = 128 << 10  # size of entries or of a snapshot's part; a larger entry travels alone
    in_flight_bytes_max: int = 1 << 20  # sent to one follower and not acknowledged; one message may exceed it
    uncommitted_bytes_max: int = 8 << 20  # beyond it `propose` raises Busy
    reads_max: int = 65_536  # reads that wait for a majority; beyond it `read` raises Busy
    trailing_bytes_max: int = 1 << 20  # size of entries kept in memory behind a snapshot, for slightly late followers

    def __post_init__(self) -> None:
        if not 0 < self.heartbeat_ns < self.election_ns or self.takeover_ns <= 0:
            raise ValueError(f"heartbeat_ns must be between 0 and election_ns, and takeover_ns positive, got {self}")
        if min(self.message_bytes_max, self.in_flight_bytes_max, self.uncommitted_bytes_max, self.reads_max) < 1:
            raise ValueError(f"the limits must be positive, got {self}")


@dataclass(frozen=True, slots=True)
class Write:
    """One change of the disk. A crash must leave all of it or nothing.

    With ``snapshot`` it replaces all that is stored. Otherwise ``entries`` replace the stored entries from the index of
    the first one to the end of the log.
    """

    state: HardState
    snapshot: Snapshot | None
    entries: Sequence[LogEntry]


@dataclass(slots=True)
class Stored:
    """What is on a server's disk. It is empty on a server that joins a group.

    The initial voters of a group all begin with the same ``Snapshot(1, 1, config, data)``, which is on their disks.
    """

    state: HardState = field(default_factory=HardState)
    snapshot: Snapshot = field(default_factory=Snapshot)
    entries: list[LogEntry] = field(default_factory=list)  # those after the snapshot

    def apply(self, write: Write) -> None:
        self.state = write.state
        if write.snapshot is not None:
            self.snapshot = write.snapshot
            self.entries = list(write.entries)
        elif write.entries:
            self.entries[write.entries[0].index - self.snapshot.index - 1 :] = write.entries


@dataclass(slots=True)
class Ready:
    """Work for the shell. Nothing in it waits for ``write``: Raft itself holds back what must be on disk first."""

    messages: list[tuple[ServerId, Message]]  # to send
    write: Write | None  # to store; then call `written`. Until then there is no other, and new entries gather
    snapshot: Snapshot | None  # to restore the state machine from, before `committed`
    committed: Sequence[LogEntry]  # to apply in order
    reads: list[object]  # the tokens of reads to answer after `committed`
    failed_reads: list[object]  # the tokens of reads that were waiting when this server lost the leadership
