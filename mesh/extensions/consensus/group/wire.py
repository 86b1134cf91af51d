"""What members send to voters, what voters send to each other, and the entries of the log."""

from typing import Annotated, Literal, TypeAlias

from msgspec import Meta, Struct

from gossamer.mesh.extensions.consensus.group.machine import VALUE_BYTES_MAX
from gossamer.mesh.extensions.consensus.raft.wire import Message, Number
from gossamer.transport.identity import KEY_BYTES, NodeId

TOKEN_BYTES = 8
ITEM_OVERHEAD_BYTES = 16  # at most, of an encoded item beside its value

VoterId: TypeAlias = Annotated[bytes, Meta(min_length=KEY_BYTES + TOKEN_BYTES, max_length=KEY_BYTES + TOKEN_BYTES)]
"""The key of a node, and a random token of one log on its disk. A node that loses the log cannot answer for it."""
Item: TypeAlias = tuple[Number, Annotated[bytes, Meta(max_length=VALUE_BYTES_MAX)]]
"""The number of a call, and its command, query or result."""


def node_of(voter: bytes) -> NodeId:
    """The member that holds the log ``voter``."""
    return NodeId(voter[:KEY_BYTES])


class Record(Struct, array_like=True, frozen=True):
    """The base of these structures. Decoding ignores trailing fields from a newer version."""


class Charter(Record, frozen=True):
    """The record of a bootstrap, choice or recovery that makes ``group`` valid. It ends those that it ``replaces``.

    ``founders``, the initial voters, begin with an empty state. A chosen or recovered group has none.
    """

    group: str
    generation: Number
    replaces: tuple[str, ...]
    founders: tuple[VoterId, ...] = ()


class Roster(Record, frozen=True):
    """The configuration of a group as of the entry ``index``, with the name of each voter and learner."""

    index: Number
    voters: tuple[VoterId, ...]
    learners: tuple[VoterId, ...]
    names: dict[bytes, str]


# -- notes: each may be lost


class Consensus(Record, frozen=True, tag=1):
    """A message of Raft. ``writes``: the sender's run, and how many writes its disk has had. ``seen``: the same of the
    receiver, as far as the sender has ever known it. A receiver whose disk has fewer was restored from a backup."""

    group: str
    sender: VoterId
    receiver: VoterId
    writes: tuple[Number, Number]
    seen: tuple[Number, Number]
    message: Message


class Probe(Record, frozen=True, tag=2):
    """Asks for a ``Report``."""

    group: str


class Report(Record, frozen=True, tag=3):
    """The state of a member in ``group``. ``voter`` is None if it has no log. ``last``: term and index of its log.

    Only the leader sends ``roster``, its newest, and ``is_settled``: whether that is committed. ``successor``: the
    group in which a recovery continues the log of this member. It may not be on disk or in the directory yet.
    """

    group: str
    voter: VoterId | None = None
    problem: str = ""
    term: Number = 0
    is_leader: bool = False
    commit: Number = 0
    last: tuple[Number, Number] = (0, 0)
    roster: Roster | None = None
    is_settled: bool = False
    successor: str = ""


class Batch(Record, frozen=True, tag=4):
    """Calls for the leader. ``attempt`` names this very message. "open" asks for a session, and has no items.

    The sender no longer waits for calls below ``floor``.
    """

    group: str
    generation: Number
    attempt: Number
    kind: Literal["open", "write", "read"]
    session: Number
    floor: Number
    items: list[Item]


class Opened(Record, frozen=True, tag=5):
    """The response to an "open" batch, with the new session."""

    group: str
    attempt: Number
    session: Number


class Results(Record, frozen=True, tag=6):
    """Results of calls."""

    items: list[Item]


class Refused(Record, frozen=True, tag=7):
    """The response to a batch that has failed. Only after "deposed" may the batch still take effect."""

    attempt: Number
    reason: Literal["unavailable", "expired", "deposed"]


Note: TypeAlias = Consensus | Probe | Report | Batch | Opened | Results | Refused

# -- requests: each has an answer


class Inspect(Record, frozen=True, tag=20):
    """Requests a member's ``Report``."""

    group: str


class Enlist(Record, frozen=True, tag=21):
    """Requests the id with which the receiver can vote in ``group``. The response is None if it knows other groups. A
    bootstrap names no group, and with ``force`` replaces existing ones. The receiver stops using the id ``discard``."""

    group: str
    force: bool = False
    discard: bytes | None = None


class Change(Record, frozen=True, tag=22):
    """Asks the leader to begin one membership change, if its configuration is still that of ``index``. Returns nil."""

    group: str
    index: Number
    step: Literal["learn", "promote", "remove"]
    voter: VoterId


class TakeOver(Record, frozen=True, tag=23):
    """Asks a voter of ``group`` to continue alone under ``charter``, unless it has begun to. Answer: a ``Report``."""

    group: str
    charter: Charter


class Peek(Record, frozen=True, tag=24):
    """A possibly stale read from any voter. The response has whether the voter could serve it, and the result."""

    group: str
    query: bytes
    wait_s: Annotated[float, Meta(ge=0)]


Request: TypeAlias = Inspect | Enlist | Change | TakeOver | Peek

# -- entries of the log


class OpenSession(Record, frozen=True, tag=1):
    """Opens a client session. The index of this entry becomes the session's id."""


class Commands(Record, frozen=True, tag=2):
    """Commands of a session. Those of the leader itself have the session 0."""

    session: Number
    floor: Number
    items: list[Item]


class Advance(Record, frozen=True, tag=3):
    """See ``StateMachine.advance``."""

    generation: Number


def batches(items: list[tuple[int, bytes]]) -> list[list[tuple[int, bytes]]]:
    """``items`` in order, as lists that each fit into a message."""
    found: list[list[tuple[int, bytes]]] = []
    left = 0
    for item in items:
        size = len(item[1]) + ITEM_OVERHEAD_BYTES
        if size > left:
            found.append([])
            left = VALUE_BYTES_MAX
        found[-1].append(item)
        left -= size
    return found
