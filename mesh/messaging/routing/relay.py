"""Relays encrypted messages over other members, where there is no link to the receiver.

A node remembers through which neighbour each member's frames last came: that is the way back to it (reverse path).
Such paths are learned at different times, so together they may form a circle. Where there is no path, or it is a circle
or too long, the message is flooded: all pass it to all neighbours, a bounded number of hops.

The seal is XChaCha20-Poly1305 under a key that only the two ends can compute (X25519 of their node keys); header and
mesh are bound by it, so it also proves who sent it. No forward secrecy: who learns a node's key later reads what was
recorded. At most once: a relay whose lane is full, or that knows no way on, drops the message and counts it; relays
never wait, so never for each other. ``retransmission`` repairs such losses.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Callable, Mapping, Sequence
from typing import TypeAlias

import nacl.bindings as sodium
import nacl.exceptions
from msgspec.structs import replace

from mesh.base.messages import Arrivals, LinkMessage, Relayed, Reply, Request, Send, StreamItem, StreamOpen
from mesh.base.wire import KindUnknown, decode, encode, with_hops
from mesh.messaging.content.drops import Drops
from mesh.messaging.routing.expiry import ExpiryQueue
from mesh.protocol.reasons import DropReason
from mesh.transport.base import MILLISECOND, Env, Lane, Link
from mesh.transport.errors import PeerFault
from mesh.transport.identity import Identity, Mesh, NodeId, signed_bytes

PATH_HOPS_MAX = 16  # the most that the wire allows: a remembered path may be far from the shortest
HOPS_MAX = 8  # of a flood: ceil(log_(D-1) N) + 2 is 7 for a million members at D = 12
SEEN_MAX = 65_536  # messages recognised when they come again, by another way; 20 B each
PATHS_MAX = 65_536  # members whose way back is remembered
KEYS_MAX = 1024  # shared keys kept: one costs 100 us to compute
NONCE_BYTES = 24
EXTRA = 256  # at most what being relayed adds to a message: two keys, number, hops, nonce, tag and their heads
PURPOSE = b"relay"
ATTEMPT = 1 << 56  # added to the number of a message for each repeat: new to relays, the same to its receiver

Repaired: TypeAlias = Send | Request | Reply | StreamOpen | StreamItem


class Relay:
    """One node's part in it: sender, hand on the way, receiver. ``deliver`` gets what was for this node.

    ``run`` is the incarnation with which this node started, ``incarnation_of`` the last known one of a member.
    """

    def __init__(
        self, env: Env, identity: Identity, mesh: Mesh, *, links: Mapping[NodeId, Link],
        is_member: Callable[[NodeId], bool], deliver: Callable[[NodeId, LinkMessage], object],
        expiry: ExpiryQueue, drop: Drops, run: int, incarnation_of: Callable[[NodeId], int],
    ) -> None:  # fmt: skip
        self._env, self._identity, self._mesh, self._links = env, identity, mesh, links
        self._is_member, self._deliver, self._expiry, self._drop = is_member, deliver, expiry, drop
        self._paths: dict[NodeId, NodeId] = {}  # member -> neighbour
        self._run, self._incarnation_of = run, incarnation_of
        self._seen: dict[tuple[bytes, int], bool] = {}  # whether this node has passed it on in a flood
        # Messages to this node, by first number: the number that came. The older half is dropped as a whole.
        self._arrived = ChainMap[tuple[NodeId, int], int]({}, {})
        self._halves = env.mono(), env.mono()  # when they were begun
        self.on_sent: Callable[[NodeId, Repaired, Lane, bool, int, int], None] = lambda *sent: None
        self._keys: dict[NodeId, bytes] = {}

    def heard(self, member: NodeId, neighbour: NodeId) -> None:
        """A new frame of ``member`` came through ``neighbour`` first: that way it can be reached."""
        if self._paths.get(member) != neighbour:
            self._paths.pop(member, None)
            if len(self._paths) >= PATHS_MAX:
                del self._paths[next(iter(self._paths))]
            self._paths[member] = neighbour

    def forget_path(self, member: NodeId) -> None:
        """The way to ``member`` has failed: the next message is flooded."""
        self._paths.pop(member, None)

    def has_way(self, to: NodeId) -> bool:
        """Whether ``send`` can fail only for lack of space."""
        return bool(self._links) and self._is_member(to) and self._key(to) is not None

    def would_flood(self, to: NodeId) -> bool:
        """Whether a message would go to all neighbours."""
        return not self._ways(to, None) and self.has_way(to)

    def arrivals(self, sender: NodeId, numbers: Sequence[int]) -> Arrivals:
        """Which of these messages have arrived here, and which have not."""
        arrived = [self._arrived[sender, each] for each in numbers if (sender, each) in self._arrived]
        missing = [each for each in numbers if (sender, each) not in self._arrived]
        return Arrivals(arrived, missing, (self._env.mono() - self._halves[0]) // MILLISECOND, self._run)

    # -- the two ends ------------------------------------------------------------------------------------------------

    def send(
        self, to: NodeId, message: LinkMessage, lane: Lane = Lane.DIRECT, urgent: bool = False, ttl_ns: int = 0,
        repeat: tuple[int, int] | None = None,
    ) -> bool:  # fmt: skip
        """Seal ``message`` and hand it to who is nearer to ``to``. False: nobody took it, or nobody knows ``to``.

        What would be control on a link is urgent on the way. ``ttl_ns`` (0: none) is how long it may wait with each.
        ``repeat`` is the number of a further attempt, and the run of ``to`` that lacks the message.
        """
        if not message.relayed or to == self._identity.id or not self._is_member(to):
            return False
        plain = encode(message)
        size, ways = len(plain) + EXTRA, self._ways(to, None) or self._links.values()
        if not any(link.has_room(Lane.SYNC if lane is Lane.SYNC else Lane.DIRECT, size, urgent) for link in ways):
            return False  # before it is sealed: that is dear, and who finds no room comes again
        key = self._key(to)
        if key is None:
            return False
        run = self._incarnation_of(to) if isinstance(message, Repaired) else 0
        number, run = repeat or (int.from_bytes(self._env.entropy(8), "big") % ATTEMPT, run)
        nonce = self._env.entropy(NONCE_BYTES)
        header = self._header(to, self._identity.id, number)
        box = nonce + bytes(sodium.crypto_aead_xchacha20poly1305_ietf_encrypt(plain, header, nonce, key))
        self._note(self._identity.id, number)
        ttl_ms = -(-ttl_ns // MILLISECOND)
        is_urgent = urgent or lane is Lane.CONTROL
        sealed = Relayed(
            to, self._identity.id, number, PATH_HOPS_MAX, box, is_urgent, lane is Lane.SYNC, ttl_ms, run=run
        )
        is_sent = self._hand_on(sealed, encode(sealed), None)
        if is_sent and repeat is None and isinstance(message, Repaired):
            self.on_sent(to, message, lane, urgent, number, ttl_ns)
        return is_sent

    def on_message(self, peer: NodeId, message: Relayed, raw: bytes) -> None:
        """``peer`` handed this on. For us: open it; for others: hand the bytes on as they came, once, one hop less."""
        sender, to = NodeId(message.sender), NodeId(message.to)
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
                self._paths.pop(to, None)
                message, raw = _flooded(message)
            if not self._hand_on(message, raw, peer):
                self._drop(DropReason.NO_ROUTE)

    def _open(self, sender: NodeId, peer: NodeId, message: Relayed) -> None:
        first = sender, message.number % ATTEMPT
        if first in self._arrived or 0 < message.run < self._run:  # an earlier run may have handled it
            return
        header, key = self._header(self._identity.id, sender, message.number), self._key(sender)
        if key is None or not self._is_member(sender):
            self._drop(DropReason.NOT_A_MEMBER)
            return
        nonce, box = message.box[:NONCE_BYTES], message.box[NONCE_BYTES:]
        try:
            plain = bytes(sodium.crypto_aead_xchacha20poly1305_ietf_decrypt(box, header, nonce, key))
            if len(newer := self._arrived.maps[0]) >= SEEN_MAX // 2:
                self._arrived, self._halves = ChainMap({}, newer), (self._halves[1], self._env.mono())
            self._arrived[first] = message.number
            inner = decode(sender, plain)
            if not inner.relayed:
                raise PeerFault(sender, "a link's own messages are not relayed")
        except KindUnknown:
            self._drop(DropReason.UNKNOWN_KIND)
            return
        except (nacl.exceptions.CryptoError, PeerFault):
            self._drop(DropReason.SEAL_BROKEN)  # by the sender or on the way, nobody can tell
            return
        self.heard(sender, peer)
        self._deliver(sender, inner)

    # -- inside ------------------------------------------------------------------------------------------------------

    def _hand_on(self, message: Relayed, raw: bytes, source: NodeId | None) -> bool:
        """Whether somebody took it."""
        ways = self._ways(NodeId(message.to), source, is_flood=message.flood)
        if not ways:
            ways = [link for peer, link in self._links.items() if peer not in (source, message.sender)]
            if not message.flood:
                message, raw = _flooded(message)
        if message.flood and (message.sender, message.number) in self._seen:
            self._seen[message.sender, message.number] = True
        frame = self._expiry.frame(raw, message.ttl_ms * MILLISECOND)
        taken = [link.try_send(Lane.SYNC if message.low else Lane.DIRECT, frame, message.urgent) for link in ways]
        return any(taken)

    def _ways(self, to: NodeId, source: NodeId | None, *, is_flood: bool = False) -> list[Link]:
        """The link to its receiver, else the one that its frames come from, else none; not back to ``source``."""
        for nearer in (to, None if is_flood else self._paths.get(to)):
            if nearer is not None and nearer != source and (link := self._links.get(nearer)) is not None:
                return [link]
        return []

    def _note(self, sender: bytes, number: int) -> None:
        if len(self._seen) >= SEEN_MAX:
            del self._seen[next(iter(self._seen))]
        self._seen[bytes(sender), number] = False

    def _header(self, to: bytes, sender: bytes, number: int) -> bytes:
        """What the seal binds beside the message: purpose, mesh, both ends, number. Not the hops: they count down."""
        return signed_bytes(PURPOSE, self._mesh.id, to + sender + number.to_bytes(8, "big"))

    def _key(self, other: NodeId) -> bytes | None:
        key = self._keys.get(other)
        if key is None:
            key = self._identity.agree(PURPOSE, self._mesh.id, other)
            if key is None:
                return None
            if len(self._keys) >= KEYS_MAX:
                del self._keys[next(iter(self._keys))]
            self._keys[other] = key
        return key


def _flooded(message: Relayed) -> tuple[Relayed, bytes]:
    flood = replace(message, hops=HOPS_MAX, flood=True)
    return flood, encode(flood)
