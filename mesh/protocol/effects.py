"""The events that the protocols receive, and the effects that they return.

All protocols share these types, so that ``stack.py`` can combine them. Times are nanoseconds of the monotonic clock.

A node handles thousands of them each second. So they are structs, which are created four times as fast as frozen
dataclasses. For the same reason the protocols test for the most frequent ones first: each ``case`` that fails costs as
much as a call.
"""

from collections.abc import Hashable
from functools import lru_cache
from typing import NamedTuple, TypeAlias, final

from msgspec import Struct

from gossamer.mesh.base.messages import LinkMessage
from gossamer.mesh.protocol.facts import Fact
from gossamer.mesh.protocol.record import Keeping, Status
from gossamer.transport.identity import NodeId, Origin, origin_of


class Slot(NamedTuple):
    """Identifies a log: what one origin writes to one stream, such as a space."""

    stream: str
    origin: Origin


@lru_cache(4096)
def slot_of(stream: str, origin: bytes) -> Slot:
    """Return an interned slot. That is quicker than creating one, and a dict finds it by identity."""
    return Slot(stream, origin_of(bytes(origin)))


# The prefix of streams whose frames are kept only briefly and in memory, as those of topics are. They are broadcast,
# and missing frames are requested, but the digests and vectors of anti-entropy leave them out.
TRANSIENT = "\0"


class Head(NamedTuple):
    """The last sequence number of a log, and the hash of its last frame. Equal heads mean equal histories."""

    seq: int
    hash: bytes


# -- events: what happened -------------------------------------------------------------------------------------------


class Started(Struct, frozen=True):
    """The node listens at ``addresses``. The event is repeated when they change."""

    addresses: tuple[str, ...]


class LinkUp(Struct, frozen=True):
    """There is now exactly one authenticated link to ``peer``."""

    peer: NodeId
    rtt_ns: int  # measured in the handshake, as a first estimate


class LinkClosed(Struct, frozen=True):
    """The link to ``peer`` has ended. ``cause``: "left", "evicted", "replaced", "closed", "timeout" or "banned"."""

    peer: NodeId
    cause: str


class Wanted(Struct, frozen=True):
    """This node needs a link to ``member``. The overlay dials it only if it has a free slot."""

    member: NodeId


class Reached(Struct, frozen=True):
    """There is a link to ``member``: one outside the overlay has opened, or ``Reach`` has found one open."""

    member: NodeId


class SeedFound(Struct, frozen=True):
    """``member`` has answered at an address that this node was given to join."""

    member: NodeId


class Unreachable(Struct, frozen=True):
    """``member`` counts as present but does not answer, and may have no neighbour left that would notice."""

    member: NodeId
    is_relayed: bool = False  # its answers come over relays, where they may only be waiting behind other data


class DialRefused(Struct, frozen=True):
    """Dialling has failed at every known address of ``member``. ``refused``: each host refused the connection."""

    member: NodeId
    refused: bool


@final
class Received(Struct, frozen=True):
    """A link message came from ``peer``."""

    peer: NodeId
    message: LinkMessage


@final
class Heard(Struct, frozen=True):
    """Some data arrived from ``peer``, so it is alive.

    The runtime does not report each frame, but only enough of them to prevent a probe.
    """

    peer: NodeId


class Arriving(Struct, frozen=True):
    """Data from ``peer`` has arrived, and may still be waiting to be verified and applied.

    It restarts the timeouts of the requests to that peer, so they do not expire while this node is the slow one. The
    runtime reports it before each check of those timeouts.
    """

    peer: NodeId


@final
class Held(Struct, frozen=True):
    """This node now holds the log ``slot`` up to ``head``, after a new frame or a snapshot."""

    slot: Slot
    first: int  # the first sequence number in the frame; 0 for a snapshot
    head: Head
    source: NodeId | None  # the peer that sent it; None if it comes from this node
    size: int  # bytes of the frame; 0 for a snapshot, which is not relayed


class PushRefused(Struct, frozen=True):
    """``peer``'s BROADCAST lane was full: the frame of ``slot`` that ends at ``head`` was not sent to it."""

    peer: NodeId
    slot: Slot
    head: Head


class Served(Struct, frozen=True):
    """A ``Serve`` is complete: ``peer`` was sent ``slot`` up to ``seq``, which is all that may be sent now."""

    peer: NodeId
    slot: Slot
    seq: int


class Repeated(Struct, frozen=True):
    """``peer`` pushed a frame that was held already."""

    peer: NodeId
    slot: Slot
    seq: int


class Gap(Struct, frozen=True):
    """``peer`` pushed a frame that begins at ``first``, and this node lacks the frame before it."""

    peer: NodeId
    slot: Slot
    first: int


class Implied(Struct, frozen=True):
    """``peer`` sent a frame that depends on ``slot`` up to ``seq``. So it holds that, while this node does not."""

    peer: NodeId
    slot: Slot
    seq: int


class Spent(Struct, frozen=True):
    """``peers`` have discarded the frames of ``slot`` that this node needs next. Another peer may have them."""

    slot: Slot
    peers: tuple[NodeId, ...]


class Forked(Struct, frozen=True):
    """``origin`` has signed two histories of its log. No more of its frames are accepted or requested."""

    origin: Origin


class Ended(Struct, frozen=True):
    """The space ``name`` was dropped. Its streams before ``generation`` are no longer held, requested or compared."""

    name: str
    generation: int


class Pruned(Struct, frozen=True):
    """The set of pruned or finished logs of ``stream`` has changed. ``logs.py`` explains both terms."""

    stream: str


@final
class TimerFired(Struct, frozen=True):
    """The ``SetTimer`` with this key has expired. Its reason may have passed, and the protocols allow for that."""

    key: Hashable


class LoopLate(Struct, frozen=True):
    """This node's event loop ran ``by_ns`` late, so the silence of peers in that time proves nothing (Lifeguard)."""

    by_ns: int


class Announce(Struct, frozen=True):
    """This node has a new status, which all members should know."""

    status: Status
    keeping: Keeping | None = None  # None leaves it as it is


class Expel(Struct, frozen=True):
    """``member`` is no longer admitted. Each node learns that from a statement, so it is not passed on."""

    member: NodeId


class Leave(Struct, frozen=True):
    """The application stops this node. The peers are notified before the links close."""


Event: TypeAlias = (
    Started | LinkUp | LinkClosed | Wanted | DialRefused | Received | Heard | Arriving | Held | PushRefused | Served
    | Repeated | Gap | Implied | Spent | Forked | Ended | Pruned | TimerFired | LoopLate | Announce | Expel | Leave
    | Unreachable | Reached | SeedFound
)  # fmt: skip

# -- effects: what is to be done -------------------------------------------------------------------------------------


@final
class Send(Struct, frozen=True):
    """Send a link message, in the lane of its class."""

    peer: NodeId
    message: LinkMessage


@final
class Push(Struct, frozen=True):
    """Send the frame that caused ``held`` to ``peers``, unchanged.

    If a peer's BROADCAST lane is full, the runtime reports ``PushRefused``, and that peer gets an ihave instead.
    """

    held: Held
    peers: tuple[NodeId, ...]


class Serve(Struct, frozen=True):
    """Send ``peer`` the frames of ``slot`` after ``after``, in order, as fast as its SYNC lane accepts them.

    If some were compacted, the stream's snapshot is sent first. The runtime reports ``Served`` at the end.
    """

    peer: NodeId
    slot: Slot
    after: int


@final
class SetTimer(Struct, frozen=True):
    """Report ``TimerFired(key)`` after ``after_ns``. It replaces an earlier timer with the same key."""

    key: Hashable
    after_ns: int


class CancelTimer(Struct, frozen=True):
    key: Hashable


class Connect(Struct, frozen=True):
    """Keep a link to ``member``: dial ``addresses`` now, and retry with back-off until ``Forget``."""

    member: NodeId
    addresses: tuple[str, ...]


class Reach(Struct, frozen=True):
    """Dial ``member`` once, for a link outside the overlay. ``Reached`` follows if that succeeds."""

    member: NodeId
    addresses: tuple[str, ...]


class Forget(Struct, frozen=True):
    """No longer try to reach ``member``."""

    member: NodeId


class CloseLink(Struct, frozen=True):
    """Close the link to ``peer`` for ``cause``, after the messages that were sent before."""

    peer: NodeId
    cause: str


@final
class Emit(Struct, frozen=True):
    """Report ``fact`` to the node's observers."""

    fact: Fact


type Effect = Send | Push | Serve | SetTimer | CancelTimer | Connect | Reach | Forget | CloseLink | Emit
