"""Records which logs this node and its neighbours hold, and which frames are requested.

Broadcast and anti-entropy share this table, so that they do not fetch the same frames twice. When a partition heals,
several neighbours announce the same logs, and each log is requested from one of them at a time.

A node's version vector has the head of each of its logs. Some logs are not part of the comparison of vectors. A
finished log was closed by an operation in another log, so nodes that agree on the other logs agree on it too. A
pruned log is a finished one that was compacted so far that no head is left (``pruning.py`` in ``mesh/state``). A
withheld stream goes only to some members, which exchange it directly.
"""

import struct
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from gossamer.mesh.base.messages import Have
from gossamer.mesh.protocol.effects import TRANSIENT, Head, Slot, slot_of
from gossamer.mesh.protocol.first_fetches import FirstFetches
from gossamer.mesh.protocol.generations import Generations
from gossamer.mesh.protocol.local_state import NO_SPACES, LocalState
from gossamer.transport.identity import NodeId, Origin, fingerprint, framed

NOTHING = Head(0, bytes(16))  # the head of a log of which this node has no frame
_FRAMED_HEAD = struct.Struct(">IQI16s").pack  # the same bytes as ``framed`` gives for a sequence number and a hash


class Ask(NamedTuple):
    """An open request to ``peer`` for the frames of one log."""

    peer: NodeId
    upto: int  # the sequence number that completes it
    asked_ns: int
    tries: int  # earlier attempts that timed out
    is_graft: bool  # the peer also pushes the frames that follow


class Logs:
    """The version vector of this node, and what is known of its neighbours' vectors.

    ``heads`` mirrors the logs that the node stores, and so has their limits. A claim is a neighbour's report that it
    holds more of a log. Claims are untrusted, so at most ``claims_max`` are kept for each neighbour. The others are
    learned in a later round.

    Invariant: ``digest`` does not depend on the order in which the heads arrived.
    """

    __slots__ = (
        "_claims",
        "_claims_max",
        "_digest",
        "_generations",
        "_order",
        "_repaired",
        "_touched",
        "asked",
        "finished",
        "first_fetches",
        "forked",
        "heads",
        "is_withheld",
        "known",
        "lacking",
        "loads",
        "overflowed",
        "pruned_end",
        "version",
    )  # fmt: skip

    def __init__(self, claims_max: int, me: NodeId | None = None, local: LocalState = NO_SPACES) -> None:
        self._claims_max = claims_max
        self.heads: dict[Slot, Head] = {}
        self.forked: dict[Origin, None] = {}  # the origins that have signed two histories
        self._generations = Generations()
        self.is_withheld = local.is_withheld
        self.finished = local.finished
        self.pruned_end = local.pruned_end
        self.version = 0  # counts changes of ``heads``
        self._touched: dict[Slot, int] = {}  # the ``version`` of the last change of each log that is compared
        self._order: dict[Slot, bytes] = {}  # a cache for ``digest``: those logs sorted, with their encoded names
        self._digest: bytes | None = None  # None if it has to be computed again
        self.known: dict[NodeId, dict[Slot, int]] = {}  # by neighbour: how far it is known to hold a log
        self.lacking: dict[Slot, dict[NodeId, int]] = {}  # the claims for each log: how far each neighbour holds it
        self._claims: dict[NodeId, int] = {}  # the number of each neighbour's entries in ``lacking``
        self.asked: dict[Slot, Ask] = {}  # at most one open request for each log
        self._repaired: dict[Slot, int] = {}  # how far the last request brought each log; 0 after a graft
        self.loads: dict[NodeId, int] = {}  # the number of each neighbour's entries in ``asked``
        self.overflowed = 0  # claims that were dropped since the last report
        self.first_fetches = FirstFetches(me, claims_max, local)

    def head(self, slot: Slot) -> Head:
        """Return how far this node holds ``slot``. The sequence number is 0 for an unknown log."""
        head = self.heads.get(slot)
        return Head(self.pruned_end(slot), NOTHING.hash) if head is None else head

    def pruned(self, stream: str) -> list[Slot]:
        """Return the pruned logs of ``stream`` that can be forgotten, since no node is known to hold more of them."""
        self._digest = None
        slots = [slot for slot in {**self.heads, **self.lacking} if slot.stream == stream and self.pruned_end(slot)]
        return [
            slot
            for slot in slots
            if max([self.head(slot).seq, *self.lacking.get(slot, {}).values()]) <= self.pruned_end(slot)
        ]

    def held(self, slot: Slot, head: Head, source: NodeId | None) -> None:
        """Record the new head of ``slot``. ``source`` is the peer that sent the frames, or None for this node."""
        before = self.heads.get(slot, NOTHING)
        seq = head.seq
        if before is NOTHING and (self._generations.is_over(slot.stream) or self.is_withheld(slot.stream)):
            return  # the frame was in flight when its space was dropped or withheld
        self.heads[slot] = head
        if seq and not before.seq:
            self.first_fetches.on_new_log(slot)
        if self.first_fetches.awaited:
            self.first_fetches.on_held(slot, seq)
        known = None if source is None else self.known.get(source)
        if known is not None and known.get(slot, 0) < seq:
            known[slot] = seq
        if self.forked and slot.origin in self.forked:
            return
        if slot.stream[:1] != TRANSIENT:
            self.version += 1
            self._touched[slot] = self.version
            self._digest = None
        if seq < before.seq:
            # The log has shrunk, as after damage on disk. The neighbours believe that this node has the rest, and will
            # not announce it again. So their claims are restored from what is known of them.
            for peer, known in self.known.items():
                self.claim(peer, slot, known.get(slot, 0))
        if (self.lacking and slot in self.lacking) or (self.asked and slot in self.asked):
            self._settle(slot, seq)

    def end(self, name: str, generation: int) -> list[Slot]:
        """Forget the logs of the dropped space ``name`` before ``generation``, and return them."""
        self._generations[name] = generation
        over = [slot for slot in {**self.heads, **self.lacking} if self._generations.is_over(slot.stream)]
        for slot in over:
            self.forget(slot)
        self.first_fetches.forget(self._generations.is_over)
        return over

    def forget(self, slot: Slot) -> None:
        """Forget a log that this node no longer keeps."""
        self.heads.pop(slot, None)
        self._repaired.pop(slot, None)
        if self._touched.pop(slot, None) is not None:
            self._digest = None
            self._order = {}
        self._drop_claims(slot)
        self.first_fetches.forget_log(slot)
        self.forked.pop(slot.origin, None)
        self.unask(slot)
        for known in self.known.values():
            known.pop(slot, None)

    def _settle(self, slot: Slot, seq: int) -> None:
        """Remove the request and the claims that are satisfied, now that ``slot`` is held up to ``seq``."""
        ask = self.asked.get(slot) if self.asked else None
        if ask and seq >= ask.upto:
            self.unask(slot)
            self._repaired[slot] = 0 if ask.is_graft else seq
        if slot not in self.lacking:
            return
        # Each satisfied claim is removed now, even if another peer claims more. That peer may leave and never deliver.
        for peer in [peer for peer, upto in self.lacking.get(slot, {}).items() if upto <= seq]:
            self._disclaim(peer, slot)

    def _drop_claims(self, slot: Slot) -> None:
        for peer in self.lacking.pop(slot, ()):
            self._claims[peer] -= 1

    def digest(self) -> bytes:
        """Return a 16-byte hash of the vector.

        It leaves out the logs on which correct nodes may differ for ever: forked logs, transient ones (a late node
        never gets their beginning), finished ones (a peer may have pruned them), and empty ones (a peer may never have
        heard of them).
        """
        if self._digest is None:
            if len(self._order) != len(self._touched):
                self._order = {slot: framed(slot.stream.encode(), slot.origin) for slot in sorted(self._touched)}
            compared = dict(self._order)
            for slot in self.finished():
                compared.pop(slot, None)
            heads = zip(compared.values(), map(self.heads.__getitem__, compared), strict=True)
            parts = [name + _FRAMED_HEAD(8, seq, len(hash), hash) for name, (seq, hash) in heads if seq]
            self._digest = fingerprint(*parts, is_framed=True)
        return self._digest

    def changed_since(self, version: int) -> list[Slot]:
        """Return the logs that changed after ``version``, sorted. With 0, that is all of them."""
        return sorted([slot for slot, at in self._touched.items() if at > version])

    def have(self, slot: Slot) -> Have:
        seq, digest = self.heads[slot]
        return Have(slot.stream, slot.origin[:], seq, digest)  # plain bytes are encoded without a hook

    # -- neighbours --------------------------------------------------------------------------------------------------

    def met(self, peer: NodeId) -> None:
        """Begin to record what the new neighbour ``peer`` holds."""
        self.known[peer] = {}
        self._claims[peer] = 0
        self.first_fetches.has_met = True

    def given(self, peer: NodeId, slot: Slot, seq: int) -> None:
        """Count ``slot`` up to ``seq`` as held by ``peer``. What was sent arrives, unless the link closes."""
        known = self.known.get(peer)
        if known is not None and (slot in known or len(known) < self._claims_max):
            known[slot] = max(seq, known.get(slot, 0))

    def lost(self, peer: NodeId) -> None:
        """Forget the claims of ``peer`` and the requests to it, because its link has closed."""
        self.known.pop(peer, None)
        for slot in [slot for slot, ask in self.asked.items() if ask.peer == peer]:
            self.unask(slot)
        self.loads.pop(peer, None)
        for slot in [slot for slot, claims in self.lacking.items() if peer in claims]:
            self._disclaim(peer, slot)
        self._claims.pop(peer, None)

    def knows(self, peer: NodeId, slot: Slot) -> int:
        """Return a lower bound of how far ``peer`` holds ``slot``."""
        known = self.known.get(peer)
        return 0 if known is None else known.get(slot, 0)

    def without(self, peers: Iterable[NodeId], slot: Slot, seq: int) -> tuple[NodeId, ...]:
        """Return those of ``peers`` that are linked, and not known to hold ``slot`` up to ``seq``."""
        found: tuple[NodeId, ...] = ()
        for peer in peers:
            known = self.known.get(peer)
            if known is not None and known.get(slot, 0) < seq:
                found += (peer,)
        return found

    def news(self, listeners: Mapping[Slot, Iterable[NodeId]]) -> dict[NodeId, list[Have]]:
        """For each neighbour, the logs that it listens to and is not known to hold as far as this node."""
        known = self.known
        heads = self.heads
        news: dict[NodeId, list[Have]] = {peer: [] for peer in known}
        for slot, peers in listeners.items():
            if slot in heads:
                have = self.have(slot)
                for peer in peers:
                    if peer in known and known[peer].get(slot, 0) < have.seq:
                        news[peer].append(have)
        return news

    def claims(self, peer: NodeId, entries: Iterable[Have]) -> list[Slot]:
        """Apply ``claim`` to each entry. Return the logs of which ``peer`` holds more than this node."""
        known = self.known.get(peer, {})
        heads = self.heads
        more = []
        for entry in entries:
            slot = slot_of(entry.stream, entry.origin)
            seq = entry.seq
            # Nearly all entries name frames that have arrived already, and need none of the checks of ``claim``.
            if known.get(slot, seq) < seq <= heads.get(slot, NOTHING).seq and not self.forked:
                known[slot] = seq
            elif self.claim(peer, slot, seq):
                more.append(slot)
        return more

    def claim(self, peer: NodeId, slot: Slot, seq: int) -> bool:
        """Record that ``peer`` holds ``slot`` up to ``seq``. Return whether there is something to fetch from it."""
        known = self.known.get(peer)
        if known is None or slot.origin in self.forked or self._generations.is_over(slot.stream):
            return False
        if self.is_withheld(slot.stream) or 0 < seq <= self.pruned_end(slot):
            return False
        if slot in known or len(known) < self._claims_max:
            known[slot] = max(seq, known.get(slot, 0))
        if seq <= self.head(slot).seq:
            return False
        claims = self.lacking.get(slot, {})
        if peer not in claims:
            if self._claims[peer] >= self._claims_max:
                self.overflowed += 1
                return False
            self._claims[peer] += 1
            self.lacking[slot] = claims
        claims[peer] = max(seq, claims.get(peer, 0))
        self.first_fetches.on_claim(peer, slot, seq)
        return True

    def agreed(self, peer: NodeId) -> None:
        """Drop the claims of ``peer``, whose digest equals this node's.

        It has lost whatever it claimed beyond that, as through a damaged disk, and would be asked for it for ever.
        """
        for slot in [slot for slot, claims in self.lacking.items() if peer in claims]:
            if not slot.stream.startswith(TRANSIENT):  # the digest does not cover transient logs
                self._disclaim(peer, slot)
                if slot not in self.lacking:
                    self.unask(slot)
        self.listed(peer)

    def listed(self, peer: NodeId) -> None:
        """Lower what first fetches await from ``peer`` to what it offers now. Call it when its whole vector is known.

        If the peer announced more over an earlier link, it has lost those frames, and waiting for them would not end.
        """
        first = self.first_fetches
        for slot in [slot for logs in first.awaited.values() for slot, claims in logs.items() if peer in claims]:
            if offered := self.lacking.get(slot, {}).get(peer):
                first.awaited[slot.stream][slot][peer] = offered
            else:
                first.retain(slot, lambda node, upto: node != peer)

    def missing_beyond(self, stream: str, peers: Collection[NodeId]) -> dict[Origin, int]:
        """Return the position here of each log of ``stream`` of which a neighbour has more, but none of ``peers``."""
        return {
            slot.origin: self.head(slot).seq
            for slot, claims in self.lacking.items()
            if slot.stream == stream and claims.keys().isdisjoint(peers)
        }

    def announcers(self, stream: str, may_deliver: Callable[[NodeId], bool]) -> list[NodeId]:
        """The nodes for whose announcements the first fetch of ``stream`` waits, whether they are linked or not.

        It stops waiting for good for those that fail ``may_deliver``.
        """
        first = self.first_fetches
        for slot in [*first.awaited.get(stream, ())]:
            first.on_held(slot, self.head(slot).seq)  # a snapshot may have brought it as a pruned log
            if slot.origin in self.forked:
                first.forget_log(slot)
            first.retain(slot, lambda node, upto: may_deliver(node))
        return sorted({node for claims in first.awaited.get(stream, {}).values() for node in claims})

    def _disclaim(self, peer: NodeId, slot: Slot) -> None:
        del self.lacking[slot][peer]
        self._claims[peer] -= 1
        if not self.lacking[slot]:
            del self.lacking[slot]

    def ask(self, peer: NodeId, slot: Slot, upto: int, now: int, tries: int = 0, *, is_graft: bool = False) -> None:
        """Record a request to ``peer`` for ``slot`` up to ``upto``, after ``tries`` failed attempts."""
        self.unask(slot)
        self.asked[slot] = Ask(peer, upto, now, tries, is_graft)
        self.loads[peer] = self.loads.get(peer, 0) + 1

    def unask(self, slot: Slot) -> None:
        if ask := self.asked.pop(slot, None):
            self.loads[ask.peer] -= 1

    def is_repaired(self, slot: Slot, seq: int) -> bool:
        """Whether the open or the last request of anti-entropy covers ``seq``. Grafts do not count."""
        ask = self.asked.get(slot)
        return seq <= (self._repaired.get(slot, 0) if ask is None or ask.is_graft else ask.upto)

    def holders(self, slot: Slot) -> Iterator[tuple[NodeId, int]]:
        """Yield each neighbour that claims more of ``slot`` than this node holds, with its sequence number."""
        seq = self.head(slot).seq
        return ((peer, upto) for peer, upto in self.lacking.get(slot, {}).items() if upto > seq)

    def fork(self, origin: Origin) -> None:
        """Stop requesting and comparing the logs of ``origin``, which has signed two histories."""
        self.forked[origin] = None
        self._digest = None
        self._order = {}
        for slot in [slot for slot in self.asked if slot.origin == origin]:
            self.unask(slot)
        for slot in [slot for slot in self.heads if slot.origin == origin]:
            self._touched.pop(slot, None)
        for slot in [slot for slot in self.lacking if slot.origin == origin]:
            self._drop_claims(slot)
