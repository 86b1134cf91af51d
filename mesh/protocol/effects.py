"""The events that the protocols receive, and the effects that they return.

One vocabulary for all cores of this room, so that ``stack.py`` can couple them and a transcript reads the same
everywhere. Time is int nanoseconds of the monotonic clock. Structs, since thousands are made a second: a frozen data
class takes four times as long to make. And thousands are matched: a pattern that does not fit costs as much as a call,
one that takes fields out by place four times that. So each machine asks for the most frequent ones by type first.
"""

from __future__ import annotations

from collections.abc import Hashable
from functools import lru_cache
from typing import NamedTuple, TypeAlias, final

from msgspec import Struct

from mesh.base.messages import LinkMessage
from mesh.protocol.facts import Fact
from mesh.protocol.record import Keeping, Status
from mesh.transport.identity import NodeId, Origin, origin_of


class Slot(NamedTuple):
    """One log of one stream."""

    stream: str
    origin: Origin


@lru_cache(4096)
def slot_of(stream: str, origin: bytes) -> Slot:
    """One object for equal slots: a tenth of the time to make, and a dict finds it without comparing its parts."""
    return Slot(stream, origin_of(bytes(origin)))


TRANSIENT = "\0"  # streams whose names begin so are kept in memory for a moment: told and grafted, never compared


class Head(NamedTuple):
    """How far a log is held, and the hash of the last frame: equal heads are equal histories."""

    seq: int
    hash: bytes


# -- events: what happened -------------------------------------------------------------------------------------------


class Started(Struct, frozen=True):
    """The node listens. ``addresses`` is where it can be reached; called again when they change."""

    addresses: tuple[str, ...]


class LinkUp(Struct, frozen=True):
    """There is now exactly one authenticated link to ``peer``."""

    peer: NodeId
    rtt_ns: int  # of the handshake: a first guess


class LinkClosed(Struct, frozen=True):
    """It ended. ``cause``: "left", "evicted", "replaced", "closed", "timeout" or "banned"."""

    peer: NodeId
    cause: str


class Wanted(Struct, frozen=True):
    """There is a message for ``member``: a link to it is worth a dial."""

    member: NodeId


class Reached(Struct, frozen=True):
    """There is a link on demand to ``member``, as after a ``Reach``."""

    member: NodeId


class SeedFound(Struct, frozen=True):
    """``member`` has answered at an address that this node was given to join."""

    member: NodeId


class Unreachable(Struct, frozen=True):
    """``member`` counts as present but does not answer, and may have no neighbour left that would notice."""

    member: NodeId


class DialRefused(Struct, frozen=True):
    """Every known address of ``member`` was dialled. ``refused``: all hosts answered that nobody listens there."""

    member: NodeId
    refused: bool


@final
class Received(Struct, frozen=True):
    """A link message came from ``peer``."""

    peer: NodeId
    message: LinkMessage


@final
class Heard(Struct, frozen=True):
    """Anything at all came from ``peer`` (frames too): it is alive. At most one a loop turn and peer."""

    peer: NodeId


class Arriving(Struct, frozen=True):
    """Frames that ``peer`` sent are here and wait to be verified and applied: what it was asked for is on its way,
    however slow this node is. At most one a heartbeat and peer."""

    peer: NodeId


@final
class Held(Struct, frozen=True):
    """A log grew to ``head``: by the frame ``first``.. that came from ``source`` (``None``: this node wrote it),
    or by a snapshot (``first`` 0, ``size`` 0: nothing to relay)."""

    slot: Slot
    first: int
    head: Head
    source: NodeId | None
    size: int


class PushRefused(Struct, frozen=True):
    """``peer``'s BROADCAST lane was full: the frame of ``slot`` that ends at ``head`` was not sent to it."""

    peer: NodeId
    slot: Slot
    head: Head


class Served(Struct, frozen=True):
    """What ``Serve`` asked for is sent: ``peer`` was given ``slot`` up to ``seq``, which is all that may leave now."""

    peer: NodeId
    slot: Slot
    seq: int


class Repeated(Struct, frozen=True):
    """``peer`` pushed a frame that was held already."""

    peer: NodeId
    slot: Slot
    seq: int


class Gap(Struct, frozen=True):
    """``peer`` pushed a frame that begins after ``first - 1``, which is not held; it was put aside or dropped."""

    peer: NodeId
    slot: Slot
    first: int


class Implied(Struct, frozen=True):
    """``peer`` sent a frame that rests on ``slot`` up to ``seq``, which is not here: so it holds that."""

    peer: NodeId
    slot: Slot
    seq: int


class Spent(Struct, frozen=True):
    """``peers`` no longer have what follows in ``slot``; another may."""

    slot: Slot
    peers: tuple[NodeId, ...]


class Forked(Struct, frozen=True):
    """``origin`` is proven to equivocate; nothing more of it is accepted or asked for."""

    origin: Origin


class Ended(Struct, frozen=True):
    """The space ``name`` was dropped: of its streams before ``generation`` nothing is held, asked for or compared."""

    name: str
    generation: int


class Pruned(Struct, frozen=True):
    """Other logs of ``stream`` than before are pruned or finished, and so left out of comparisons."""

    stream: str


@final
class TimerFired(Struct, frozen=True):
    """A ``SetTimer`` of this key ran out. Stale ones are normal."""

    key: Hashable


class LoopLate(Struct, frozen=True):
    """This node's own event loop ran ``by_ns`` late: it distrusts itself before others (Lifeguard)."""

    by_ns: int


class Announce(Struct, frozen=True):
    """This node has a new status, which all members should know."""

    status: Status
    keeping: Keeping | None = None  # None leaves it as it is


class Expel(Struct, frozen=True):
    """``member`` is no longer admitted. Each node learns that from a statement, so it is not passed on."""

    member: NodeId


class Leave(Struct, frozen=True):
    """The application ends this node: tell the others before the links close."""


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
    """Send the frame that ``held`` is about, its very bytes, to these. A peer whose BROADCAST lane is full gets
    nothing: the runtime feeds ``PushRefused`` and the peer is told by *ihave*."""

    held: Held
    peers: tuple[NodeId, ...]


class Serve(Struct, frozen=True):
    """Send ``peer`` the held frames of ``slot`` after ``after``, in order, as its SYNC lane takes them; where the log
    was cut below that, the stream's snapshot first. ``Served`` says when that is done."""

    peer: NodeId
    slot: Slot
    after: int


@final
class SetTimer(Struct, frozen=True):
    """Feed ``TimerFired(key)`` after ``after_ns``. A second one of the same key replaces the first."""

    key: Hashable
    after_ns: int


class CancelTimer(Struct, frozen=True):
    key: Hashable


class Connect(Struct, frozen=True):
    """Hold a link to ``member``: dial ``addresses`` now and, until ``Forget``, again and again, backing off."""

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
    """End the link to ``peer`` for ``cause``, after what was sent."""

    peer: NodeId
    cause: str


@final
class Emit(Struct, frozen=True):
    """Tell observers."""

    fact: Fact


Effect: TypeAlias = Send | Push | Serve | SetTimer | CancelTimer | Connect | Reach | Forget | CloseLink | Emit
