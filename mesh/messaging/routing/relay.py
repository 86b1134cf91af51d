"""Relays encrypted messages over other members, where there is no link to the receiver.

Routing is by reverse path: a node remembers through which neighbour each member's frames last came, and sends to the
member through that neighbour. Paths are learned at different times, so together they may form a loop. If there is no
path, or it loops or is too long, the message is flooded to all neighbours, for a limited number of hops.

A message is encrypted with XChaCha20-Poly1305, under a key that only its two ends can compute (X25519 of their node
keys). That also authenticates both ends, the message's number and the mesh. There is no forward secrecy: an attacker
who later gets a node's key can read recorded messages.

Delivery is at most once. A relay with a full lane or no route drops the message and counts it. Relays never wait, so
they cannot deadlock. ``retransmission`` repairs the losses.

A run is the time from a node's start to its stop. It is identified by the incarnation with which the node started.
A message names the run of its receiver, so that a restarted node does not handle it a second time. The run is also the
end of the nonce, where a relay cannot change it.
"""

from collections import ChainMap
from collections.abc import Callable, Mapping, Sequence
from typing import TypeAlias

import nacl.bindings as sodium
import nacl.exceptions
from msgspec.structs import replace

from gossamer.mesh.base.messages import (
    BOX_BYTES_MAX,
    Arrivals,
    Fragment,
    LinkMessage,
    Relayed,
    Reply,
    Request,
    Send,
    StreamItem,
    StreamOpen,
)
from gossamer.mesh.base.wire import KindUnknown, decode, encode, with_hops
from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.messaging.routing.expiry import ExpiryQueue
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.base import MILLISECOND, Env, Lane, Link
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.errors import PeerFault
from gossamer.transport.identity import Identity, Mesh, NodeId, signed_bytes

PATH_HOPS_MAX = 16  # the most that the wire allows: a remembered path may be far from the shortest
HOPS_MAX = 8  # hop limit of a flood: ceil(log_(D-1) N) + 2 is 7 for a million members at D = 12
SEEN_MAX = 65_536  # messages whose duplicates are recognised; 20 B each
PATHS_MAX = 65_536  # members whose reverse path is remembered
KEYS_MAX = 1024  # cached shared keys; one takes 100 us to compute
NONCE_BYTES = 24
RUN_BYTES = 8  # the end of the nonce; its other 128 bits are random
TAG_BYTES = 16
EXTRA = 256  # the most bytes that relaying adds to a message: two keys, number, hops, nonce, tag and their headers
PURPOSE = b"relay"
# Added to the number of a message for each retransmission. Relays then forward it as a new message, and the receiver
# recognises a duplicate by the remainder.
ATTEMPT = 1 << 56

# The kinds of message that are retransmitted.
Repaired: TypeAlias = Send | Request | Reply | StreamOpen | StreamItem
# Those whose arrival the sender may ask about.
Tracked: TypeAlias = Repaired | Fragment


class Relay:
    """Sends, forwards and receives relayed messages. ``deliver`` gets those that are addressed to this node."""

    def __init__(
        self, env: Env, identity: Identity, mesh: Mesh, *, links: Mapping[NodeId, Link],
        is_member: Callable[[NodeId], bool], deliver: Callable[[NodeId, LinkMessage], object],
        expiry: ExpiryQueue, drop: Drops, run: int, incarnation_of: Callable[[NodeId], int],
        on_sent: Callable[[NodeId, Tracked, Lane, bool, int, int], None],
    ) -> None:  # fmt: skip
        self._env = env
        self._identity = identity
        self._mesh = mesh
        self._links = links
        self._is_member = is_member
        self._deliver = deliver
        self._expiry = expiry
        self._drop = drop
        self._run = run  # the incarnation with which this node started
        self._incarnation_of = incarnation_of  # returns the last known incarnation of a member
        self._paths: BoundedDict[NodeId, NodeId] = BoundedDict(PATHS_MAX)  # the next hop to each member
        self._seen: dict[tuple[bytes, int], bool] = {}  # by sender and number: whether this node has flooded it
        # The messages to this node, by sender and original number, with the number of the attempt that arrived. There
        # are two generations, and the older one is dropped as a whole.
        self._arrived = ChainMap[tuple[NodeId, int], int]({}, {})
        self._older_since = env.mono()
        self._newer_since = env.mono()
        # Called for the first attempt of a message, with its receiver, itself, lane, urgency, number and time to live.
        self._on_sent = on_sent
        self._keys: BoundedDict[NodeId, bytes] = BoundedDict(KEYS_MAX)  # the key that is shared with each member

    def heard(self, member: NodeId, neighbour: NodeId) -> None:
        """Learn the path to ``member``, whose new frame has arrived through ``neighbour`` first."""
        if self._paths.get(member) != neighbour:
            self._paths.set_newest(member, neighbour)

    def forget_path(self, member: NodeId) -> None:
        """Forget a path that has failed, so that the next message to ``member`` is flooded."""
        self._paths.pop(member, None)

    def has_way(self, to: NodeId) -> bool:
        """Whether ``send`` can fail only for lack of space."""
        return bool(self._links) and self._is_member(to) and self._key(to) is not None

    def would_flood(self, to: NodeId) -> bool:
        """Whether a message would go to all neighbours."""
        return not self._next_hop(to, None) and self.has_way(to)

    def arrivals(self, sender: NodeId, numbers: Sequence[int]) -> Arrivals:
        """Return which of these messages have arrived here, which have not, and how far back this node remembers."""
        arrived = [self._arrived[sender, number] for number in numbers if (sender, number) in self._arrived]
        missing = [number for number in numbers if (sender, number) not in self._arrived]
        memory_ms = (self._env.mono() - self._older_since) // MILLISECOND
        return Arrivals(arrived, missing, memory_ms, self._run)

    # -- the two ends ------------------------------------------------------------------------------------------------

    def send(
        self, to: NodeId, message: LinkMessage, lane: Lane = Lane.DIRECT, urgent: bool = False, ttl_ns: int = 0,
        repeat: tuple[int, int] | None = None,
    ) -> bool:  # fmt: skip
        """Encrypt and send ``message`` towards ``to``. Returns False if no link accepts it, or ``to`` is not a member.

        A control message travels as an urgent one. ``ttl_ns`` limits the wait at each hop, unless it is 0. For a
        retransmission, ``repeat`` holds the number of the attempt, and the run of ``to`` that lacks the message.
        """
        if not message.relayed or to == self._identity.id or not self._is_member(to):
            return False
        plain = encode(message)
        if NONCE_BYTES + len(plain) + TAG_BYTES > BOX_BYTES_MAX:
            return False
        size = len(plain) + EXTRA
        links = self._next_hop(to, None) or self._links.values()
        relay_lane = Lane.SYNC if lane is Lane.SYNC else Lane.DIRECT
        # Check for space first, because encryption is expensive and a refused sender tries again.
        if not any(link.has_capacity(relay_lane, size, urgent) for link in links):
            return False
        key = self._key(to)
        if key is None:
            return False
        if repeat is None:
            number = int.from_bytes(self._env.entropy(8), "big") % ATTEMPT
            run = self._incarnation_of(to) if isinstance(message, Repaired) else 0
        else:
            number, run = repeat
        nonce = self._env.entropy(NONCE_BYTES - RUN_BYTES) + run.to_bytes(RUN_BYTES, "big")
        header = self._header(to, self._identity.id, number)
        box = nonce + bytes(sodium.crypto_aead_xchacha20poly1305_ietf_encrypt(plain, header, nonce, key))
        self._note(self._identity.id, number)
        ttl_ms = -(-ttl_ns // MILLISECOND)  # rounded up, because 0 means no limit
        is_urgent = urgent or lane is Lane.CONTROL
        sealed = Relayed(
            to, self._identity.id, number, PATH_HOPS_MAX, box, is_urgent, lane is Lane.SYNC, ttl_ms, run=run
        )
        is_sent = self._hand_on(sealed, encode(sealed), None)
        if is_sent and repeat is None and isinstance(message, Tracked):
            self._on_sent(to, message, lane, urgent, number, ttl_ns)
        return is_sent

    def on_message(self, peer: NodeId, message: Relayed, raw: bytes) -> None:
        """Deliver a message from the neighbour ``peer`` if it is for this node, and forward it otherwise."""
        sender = NodeId(message.sender)
        to = NodeId(message.to)
        is_repeat = (message.sender, message.number) in self._seen
        if not is_repeat:
            self._note(sender, message.number)
        elif to == self._identity.id or self._seen[message.sender, message.number]:
            return
        if to == self._identity.id:
            self._open(sender, peer, message)
        elif (message.flood and message.hops <= 1) or not self._is_member(to):
            self._drop(DropReason.NO_ROUTE)
        else:
            if not is_repeat:
                self.heard(sender, peer)
            if message.flood or (message.hops > 1 and not is_repeat):
                raw = with_hops(raw, message.hops - 1)
            else:
                # The path has led in a loop, or has used up its hops.
                self._paths.pop(to, None)
                message, raw = _flooded(message)
            if not self._hand_on(message, raw, peer):
                self._drop(DropReason.NO_ROUTE)

    def _open(self, sender: NodeId, peer: NodeId, message: Relayed) -> None:
        """Decrypt and deliver a message for this node, at most once."""
        first = (sender, message.number % ATTEMPT)
        nonce = message.box[:NONCE_BYTES]
        box = message.box[NONCE_BYTES:]
        sealed_run = int.from_bytes(nonce[-RUN_BYTES:], "big")
        # Arrivals are forgotten at a restart. A message for an earlier run is dropped, as that run may have handled it.
        is_for_earlier_run = 0 < sealed_run < self._run
        if first in self._arrived or is_for_earlier_run:
            return
        header = self._header(self._identity.id, sender, message.number)
        key = self._key(sender)
        if key is None or not self._is_member(sender):
            self._drop(DropReason.NOT_A_MEMBER)
            return
        try:
            plain = bytes(sodium.crypto_aead_xchacha20poly1305_ietf_decrypt(box, header, nonce, key))
            # Record the arrival only now, so that a damaged message counts as missing and is sent again.
            newer, _ = self._arrived.maps
            if len(newer) >= SEEN_MAX // 2:
                self._arrived = ChainMap({}, newer)
                self._older_since = self._newer_since
                self._newer_since = self._env.mono()
            self._arrived[first] = message.number
            inner = decode(sender, plain)
            if not inner.relayed:
                raise PeerFault(sender, "link-level messages must not be relayed")
        except KindUnknown:
            self._drop(DropReason.UNKNOWN_KIND)
            return
        except nacl.exceptions.CryptoError, PeerFault:
            self._drop(DropReason.SEAL_BROKEN)  # no node is blamed, since it may be the sender or any relay
            return
        self.heard(sender, peer)
        self._deliver(sender, inner)

    # -- forwarding and keys -----------------------------------------------------------------------------------------

    def _hand_on(self, message: Relayed, raw: bytes, source: NodeId | None) -> bool:
        """Send a message to its next hop, or flood it if there is none. Return whether any link has accepted it."""
        links = self._next_hop(NodeId(message.to), source, is_flood=message.flood)
        if not links:
            links = [link for peer, link in self._links.items() if peer not in (source, message.sender)]
            if not message.flood:
                message, raw = _flooded(message)
        if message.flood and (message.sender, message.number) in self._seen:
            self._seen[message.sender, message.number] = True
        frame = self._expiry.frame(raw, message.ttl_ms * MILLISECOND)
        lane = Lane.SYNC if message.low else Lane.DIRECT
        is_sent = False
        for link in links:
            if link.try_send(lane, frame, message.urgent):
                is_sent = True
        return is_sent

    def _next_hop(self, to: NodeId, source: NodeId | None, *, is_flood: bool = False) -> list[Link]:
        """Return the link to ``to``, or else that of its reverse path, or no link. It is never that to ``source``."""
        via = None if is_flood else self._paths.get(to)
        for hop in (to, via):
            if hop is not None and hop != source and hop in self._links:
                return [self._links[hop]]
        return []

    def _note(self, sender: bytes, number: int) -> None:
        if len(self._seen) >= SEEN_MAX:
            del self._seen[next(iter(self._seen))]
        self._seen[bytes(sender), number] = False

    def _header(self, to: bytes, sender: bytes, number: int) -> bytes:
        """Return the associated data that the encryption authenticates.

        It omits ``hops`` and ``flood``, which relays change. The priority and ``ttl_ms`` are not covered either, since
        a relay can delay or drop a message anyway.
        """
        return signed_bytes(PURPOSE, self._mesh.id, to + sender + number.to_bytes(8, "big"))

    def _key(self, other: NodeId) -> bytes | None:
        key = self._keys.get(other)
        if key is None:
            key = self._identity.agree(PURPOSE, self._mesh.id, other)
            if key is None:
                return None
            self._keys[other] = key
        return key


def _flooded(message: Relayed) -> tuple[Relayed, bytes]:
    flood = replace(message, hops=HOPS_MAX, flood=True)
    return flood, encode(flood)
