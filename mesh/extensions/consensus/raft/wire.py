"""What Raft sends and stores. Commands and snapshots are opaque bytes.

Any message may be lost, repeated, delayed or overtaken. The shell names the sender, and keeps groups apart.
"""

from typing import Annotated, TypeAlias

from msgspec import Meta, Struct

Number: TypeAlias = Annotated[int, Meta(ge=0)]

ServerId: TypeAlias = bytes
"""Names one log on one disk, not a node. Raft is safe only if a server remembers its votes and entries, so a node that
has lost its disk, or came from a backup, must take a new id and join as a new server."""


class Config(Struct, array_like=True, frozen=True):
    """The servers of a group. A learner receives the log, but does not count for a majority."""

    voters: tuple[ServerId, ...] = ()
    learners: tuple[ServerId, ...] = ()
    context: bytes = b""  # the shell's, such as the names of the servers

    @property
    def servers(self) -> tuple[ServerId, ...]:
        return self.voters + self.learners


class LogEntry(Struct, array_like=True, frozen=True, gc=False):
    """A command, a new configuration, or neither: a leader begins its term with an empty entry."""

    index: Number
    term: Number
    data: bytes = b""
    config: Config | None = None


class Snapshot(Struct, array_like=True, frozen=True):
    """The state after the entry ``index``, which has ``term``."""

    index: Number = 0
    term: Number = 0
    config: Config = Config()
    data: bytes = b""


class HardState(Struct, array_like=True, frozen=True):
    """What a server stores beside its log. ``commit`` may be old: it only shortens the wait after a restart."""

    term: Number = 0
    voted_for: ServerId | None = None
    commit: Number = 0


class _Message(Struct, array_like=True, frozen=True):
    term: Number


class RequestPreVote(_Message, frozen=True, tag=1):
    """Would the receiver vote for the sender in ``term``? Neither of them enters that term."""

    last_index: Number
    last_term: Number


class PreVote(_Message, frozen=True, tag=2):
    """The response to ``RequestPreVote``. ``term`` is the requested one if granted, and otherwise the sender's."""

    is_granted: bool


class RequestVote(_Message, frozen=True, tag=3):
    """Asks for a vote. With ``is_transfer`` the leader wants this election, so its followers need not protect it."""

    last_index: Number
    last_term: Number
    is_transfer: bool = False


class Vote(_Message, frozen=True, tag=4):
    """The sender's vote in ``term``, which is on its disk."""


class Append(_Message, frozen=True, tag=5):
    """Entries that follow the entry ``prev_index``. Without entries it is a heartbeat."""

    round: Number  # answers repeat it, so the leader knows that they were sent after it began this round
    prev_index: Number
    prev_term: Number
    commit: Number
    match: Number  # what the receiver has reported as stored
    entries: tuple[LogEntry, ...] = ()

    def __post_init__(self) -> None:
        for index, entry in enumerate(self.entries, self.prev_index + 1):
            if entry.index != index:
                raise ValueError(f"malformed Raft message: expected log entry {index}, got {entry.index}")


class Appended(_Message, frozen=True, tag=6):
    """The sender has the leader's log on disk up to ``match``."""

    round: Number
    match: Number


class Rejected(_Message, frozen=True, tag=7):
    """The sender lacks the entry that an ``Append`` follows. The last one that may match is ``index``."""

    round: Number
    index: Number
    index_term: Number


class SnapshotPart(_Message, frozen=True, tag=8):
    """The ``data`` of ``part`` are the bytes from ``offset`` of a snapshot of ``size`` bytes."""

    round: Number
    part: Snapshot
    offset: Number
    size: Number


class PartReceived(_Message, frozen=True, tag=9):
    """The sender has ``size`` bytes of the snapshot ``index``. With ``has_gap`` it has dropped a later part."""

    round: Number
    index: Number
    size: Number
    has_gap: bool


class TimeoutNow(_Message, frozen=True, tag=10):
    """The leader asks the receiver to take over."""


Message: TypeAlias = (
    RequestPreVote
    | PreVote
    | RequestVote
    | Vote
    | Append
    | Appended
    | Rejected
    | SnapshotPart
    | PartReceived
    | TimeoutNow
)
