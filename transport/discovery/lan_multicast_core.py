"""The state machine of multicast discovery: when to send a query, and which queries to answer. It does no I/O.

A node multicasts a query with the tag of its mesh, and the members answer by unicast. So two nodes know each other
after one round trip. Zenoh works similarly and was measured at 3 to 15 ms, whereas mDNS needs up to 1.2 s.
Every datagram is an

    array of  body       MessagePack array: version, kind, mesh tag, node key, port, nonce, echo
              signature  the node's, for the purpose "scout", over the body

In a large mesh, nodes ask less often, and answer only a random sample of the queries. The total traffic thus stays
near that of a mesh of ``RESPONDERS`` nodes. Otherwise a thousand nodes would exchange 100,000 datagrams a second.

Only the handshake authenticates a peer, so a replayed or relayed datagram causes at worst a failed dial. A hint has the
datagram's source address and the announced port. For a host with many interfaces, that selects one that works.
"""

import ipaddress
from collections import Counter
from collections.abc import Hashable
from dataclasses import dataclass
from functools import lru_cache
from random import Random
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from gossamer.transport.address import join_address
from gossamer.transport.base import MILLISECOND, PAIRING_TAG, SECOND, Announcement, Hint
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.identity import SIGNATURE_BYTES, NodeId

VERSION = 1
DATAGRAM_BYTES_MAX = 512
NONCE_BYTES = 8
ASK = 0
ANSWER = 1

ASK_AT_NS = tuple(ms * MILLISECOND for ms in (0, 50, 200, 800))  # the first queries; then the interval doubles
ASK_SLOWEST_NS = 10 * SECOND  # the longest interval of a node that is alone (guess)
RESTART_NS = SECOND  # the least time between restarts of that schedule
ANSWER_AGAIN_NS = 20 * MILLISECOND  # copies of a query that arrive on several interfaces get one answer
ANSWER_LINKED_NS = 600 * SECOND  # between answers to a node that is already linked, and asks from the same host
HINT_AGAIN_NS = SECOND  # the least time between equal hints
# How long the node with the larger key delays its dial (guess: 10 times what a dial and a handshake take on a LAN).
CROSSED_NS = 100 * MILLISECOND
VERIFIES_PER_S = 500  # at 40 us each, strangers can use at most 2 % of a core
ANSWERS_PER_S = 200
RESPONDERS = 16  # nodes of a large mesh that answer on average; the chance that none does is 1 in 9 million (guess)
REMEMBERED = 512  # entries in each cache, which take about 100 KB in all

Key32: TypeAlias = Annotated[bytes, Meta(min_length=32, max_length=32)]


def is_responder(node: NodeId, size: int) -> bool:
    """Whether ``node`` is among the about ``RESPONDERS`` nodes that announce a mesh of ``size``. Its id decides."""
    return size <= RESPONDERS or int.from_bytes(node[:8], "big") * size < RESPONDERS << 64


class Body(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The signed content of a datagram. Further fields of a newer version are ignored."""

    version: Annotated[int, Meta(ge=0, le=255)]
    kind: Annotated[int, Meta(ge=0, le=255)]
    mesh_tag: Annotated[bytes, Meta(min_length=8, max_length=8)]
    node: Key32
    port: Annotated[int, Meta(ge=1, le=65535)]
    nonce: Annotated[bytes, Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]  # new at each start of the sender
    echo: Annotated[bytes, Meta(max_length=NONCE_BYTES)]  # in an answer, the nonce of the query


class Datagram(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An encoded body and its signature."""

    body: Annotated[bytes, Meta(max_length=DATAGRAM_BYTES_MAX)]
    signature: Annotated[bytes, Meta(min_length=SIGNATURE_BYTES, max_length=SIGNATURE_BYTES)]


@dataclass(frozen=True, slots=True)
class SendAnswer:
    """Send ``datagram`` to the source of the query."""

    datagram: bytes


@dataclass(frozen=True, slots=True)
class NodeFound:
    """Pass ``hint`` to the dialer, ``after_ns`` from now."""

    hint: Hint
    after_ns: int = 0


_encoder = msgspec.msgpack.Encoder()
_datagrams = msgspec.msgpack.Decoder(Datagram)
_bodies = msgspec.msgpack.Decoder(Body)


@lru_cache(1024)  # nodes in one process, as in the simulator, receive the same datagrams
def _decode(raw: bytes) -> tuple[Datagram, Body]:
    datagram = _datagrams.decode(raw)
    return datagram, _bodies.decode(datagram.body)


class LanMulticastCore:
    """One node's multicast discovery. ``nonce`` must be ``NONCE_BYTES`` random bytes, new at each start."""

    def __init__(self, announcement: Announcement, nonce: bytes, rng: Random, now: int) -> None:
        self.counts: Counter[str] = Counter()  # received datagrams, by their outcome
        self._announcement = announcement
        self._nonce = nonce
        self._rng = rng
        self._started_ns = now
        self._asked = 0  # queries since the last start or restart
        self._next_ask_ns = now
        self._ask = self._make(ASK, b"")
        self._genuine: _LruCache[bytes, Body] = _LruCache()  # verified datagrams, which a node repeats byte for byte
        self._answered: _LruCache[tuple[bytes, str], int] = _LruCache()  # when, by nonce and host
        self._hinted: _LruCache[tuple[bytes, bytes, str], int] = _LruCache()  # when, by node, nonce and address
        self._verifies = _TokenBucket(VERIFIES_PER_S, now)
        self._answers = _TokenBucket(ANSWERS_PER_S, now)

    @property
    def next_ask_ns(self) -> int:
        """When to call ``ask``."""
        return self._next_ask_ns

    def ask(self, now: int) -> bytes:
        """Return the query to send on every interface, or b"" to skip it, and schedule the next one."""
        self._asked += 1
        size = self._announcement.size()
        nodes = max(RESPONDERS, size)
        slowest_ns = int(self._announcement.interval_s * SECOND) if size > 1 else ASK_SLOWEST_NS
        # The quick repeats help the first nodes of a mesh. A node that has already found a large one skips them.
        is_skipped = self._asked > 1 and nodes > RESPONDERS and now < self._started_ns + SECOND
        if nodes > RESPONDERS:
            # The wide jitter keeps nodes that started together from asking together again.
            self._next_ask_ns = now + SECOND + int(slowest_ns * self._rng.uniform(0, 1.75)) * nodes // RESPONDERS
        elif self._asked < len(ASK_AT_NS):
            self._next_ask_ns = max(now, self._started_ns + ASK_AT_NS[self._asked])
        else:
            slower = min(slowest_ns, ASK_AT_NS[-1] << max(0, self._asked - len(ASK_AT_NS) + 1))
            self._next_ask_ns = now + int(slower * self._rng.uniform(0.75, 1.0))
        return b"" if is_skipped else self._ask

    def restart(self, now: int) -> None:
        """Ask as after a start, because the network has changed or no peer is left. Frequent calls are ignored."""
        if now >= self._started_ns + RESTART_NS:
            self._started_ns = now
            self._next_ask_ns = now
            self._asked = 0

    def on_datagram(self, now: int, raw: bytes, host: str) -> list[SendAnswer | NodeFound]:
        """Return the effects of a datagram from ``host``. An invalid one is counted by reason, and never raises."""
        body = self._read(now, raw, host)
        if isinstance(body, str):
            self.counts[body] += 1
            return []
        self.counts["asks_heard" if body.kind == ASK else "answers_heard"] += 1
        found: list[SendAnswer | NodeFound] = []
        address = join_address(host, body.port)
        if self._hinted.is_due((body.node, body.nonce, address), now, HINT_AGAIN_NS):
            self.counts["hints"] += 1
            # Both nodes learn of each other within a millisecond. If both dialed, only the connection from the smaller
            # key would be kept, so the node with the larger key waits a little.
            holds_back = self._announcement.node > body.node
            hint = Hint("scout", (address,), NodeId(body.node))
            found.append(NodeFound(hint, CROSSED_NS if holds_back else 0))
        again_ns = ANSWER_LINKED_NS if self._announcement.is_linked(NodeId(body.node)) else ANSWER_AGAIN_NS
        if body.kind == ASK and self._answered.is_due((body.nonce, host), now, again_ns):
            if self._answers.take(now):
                self.counts["answered"] += 1
                found.append(SendAnswer(self._make(ANSWER, body.nonce)))
            else:
                self.counts["answers_limited"] += 1
        return found

    def _read(self, now: int, raw: bytes, host: str) -> Body | str:
        """Return the body, or the reason to ignore the datagram. The expensive check of the signature comes last."""
        if self._announcement.loopback_only and not _is_loopback(host):
            return "not_loopback"
        known = self._genuine.get(raw)
        if known is not None:
            return known if known.kind == ANSWER or self._is_sampled(now) else "left_to_others"
        if len(raw) > DATAGRAM_BYTES_MAX:
            return "bad_size"
        try:
            datagram, body = _decode(raw)
        except msgspec.MsgspecError, RecursionError, ValueError:
            return "bad_shape"
        if body.version != VERSION or body.kind not in (ASK, ANSWER):
            return "other_version"
        if body.mesh_tag != self._announcement.mesh_tag:
            return "pairing" if body.mesh_tag == PAIRING_TAG else "other_mesh"
        if body.node == self._announcement.node and body.nonce == self._nonce:
            return "own"  # with another nonce it is another process, which has a copy of our key
        if body.kind == ANSWER and body.echo != self._nonce:
            return "not_asked"
        if body.kind == ASK and not self._is_sampled(now):
            return "left_to_others"
        if not self._verifies.take(now):
            return "verifies_limited"
        if not self._announcement.verify(body.node, datagram.body, datagram.signature):
            return "bad_signature"
        self._genuine.put(raw, body)
        return body

    def _is_sampled(self, now: int) -> bool:
        """Decide at random whether to handle a query. A small mesh handles all, unless many arrive at once."""
        size = self._announcement.size()
        if size <= RESPONDERS:
            # While a large mesh starts, its size is not known yet. Estimate it from the recent verifications. They
            # count only the sampled queries, so the probability must fall steeply.
            nodes = self._verifies.taken(now) // 2
            return nodes <= RESPONDERS or self._rng.random() * nodes**8 < RESPONDERS**8
        return self._rng.random() * size < RESPONDERS

    def _make(self, kind: int, echo: bytes) -> bytes:
        own = self._announcement
        body = _encoder.encode(Body(VERSION, kind, bytes(own.mesh_tag), bytes(own.node), own.port, self._nonce, echo))
        return _encoder.encode(Datagram(body, own.sign(body)))


@lru_cache(64)  # parsing takes longer than all else that is done for a query that is left to others
def _is_loopback(host: str) -> bool:
    return ipaddress.ip_address(host.partition("%")[0]).is_loopback


class _LruCache[K: Hashable, V]:
    """Keeps the ``REMEMBERED`` most recently used entries."""

    def __init__(self) -> None:
        self._entries: BoundedDict[K, V] = BoundedDict(REMEMBERED)

    def get(self, key: K) -> V | None:
        value = self._entries.pop(key, None)
        if value is not None:
            self._entries[key] = value
        return value

    def put(self, key: K, value: V) -> None:
        self._entries.set_newest(key, value)

    def is_due(self: _LruCache[K, int], key: K, now: int, again_ns: int) -> bool:
        """Return True at most once in ``again_ns`` for each ``key``."""
        last = self.get(key)
        if last is not None and now < last + again_ns:
            return False
        self.put(key, now)
        return True


class _TokenBucket:
    """A token bucket with a rate of ``per_s`` a second, and a burst of the same size."""

    def __init__(self, per_s: int, now: int) -> None:
        self._per_s = per_s
        self._left_ns = SECOND  # the tokens, as the time that it took to earn them
        self._at = now

    def taken(self, now: int) -> int:
        """Refill the bucket, and return how many tokens are still missing."""
        self._left_ns = min(SECOND, self._left_ns + max(0, now - self._at))
        self._at = now
        return (SECOND - self._left_ns) * self._per_s // SECOND

    def take(self, now: int) -> bool:
        self.taken(now)
        cost = SECOND // self._per_s
        if self._left_ns < cost:
            return False
        self._left_ns -= cost
        return True
