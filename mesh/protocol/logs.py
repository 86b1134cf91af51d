"""Which logs this node and its neighbours hold, and up to where.

One table of what is on its way keeps them from fetching the same frames twice: after a heal several neighbours
advertise the same logs, and each log is asked of one of them at a time.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from mesh.base.messages import Have
from mesh.protocol.effects import TRANSIENT, Head, Slot, slot_of
from mesh.protocol.first_fetches import FirstFetches
from mesh.protocol.generations import Generations
from mesh.transport.identity import NodeId, Origin, fingerprint, framed

NOTHING = Head(0, bytes(16))
_FRAMED_HEAD = struct.Struct(">IQI16s").pack  # as ``framed`` would make it


class Ask(NamedTuple):
    """Frames of one log that ``peer`` was asked for. ``is_graft``: and to push those that follow."""

    peer: NodeId
    upto: int
    asked_ns: int
    tries: int
    is_graft: bool


class Logs:
    """The vector of this node, and what is known of its neighbours' vectors.

    ``heads`` holds what the state room holds, so that room bounds it. Law: ``digest`` is a function of the heads alone,
    not of the order in which they came. Neighbours' claims are hostile input: of each at most ``claims_max`` logs are
    remembered as lacking here, and as many as known; what does not fit is learnt at a later round.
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

    def __init__(self, claims_max: int, me: NodeId | None = None) -> None:
        self._claims_max = claims_max
        self.heads: dict[Slot, Head] = {}
        self.forked: dict[Origin, None] = {}
        self._generations = Generations()
        self.is_withheld: Callable[[str], bool] = lambda stream: False  # it is not for all members
        self.finished: Callable[[], Iterable[Slot]] = tuple  # logs that others vouch for, and that peers may prune
        self.pruned_end: Callable[[Slot], int] = lambda slot: 0  # how far a log is held though it has no head here
        self.version = 0  # counts changes of ``heads``
        self._touched: dict[Slot, int] = {}  # of the logs that are compared: version at the last change
        self._order: dict[Slot, bytes] = {}  # the same logs sorted, with their names; emptied when one of them goes
        self._digest: bytes | None = None
        self.known: dict[NodeId, dict[Slot, int]] = {}  # by neighbour: how far it is known to hold a log
        self.lacking: dict[Slot, dict[NodeId, int]] = {}  # who said to hold more than we do
        self._claims: dict[NodeId, int] = {}  # by neighbour: of how many logs it said so
        self.asked: dict[Slot, Ask] = {}
        self._repaired: dict[Slot, int] = {}  # of held logs: how far the last ask brought it, unless it was a graft
        self.loads: dict[NodeId, int] = {}  # by neighbour: logs it is asked for
        self.overflowed = 0  # claims that did not fit
        self.first_fetches = FirstFetches(me, claims_max)

    def head(self, slot: Slot) -> Head:
        """How far ``slot`` is held; sequence 0 if not at all."""
        head = self.heads.get(slot)
        return Head(self.pruned_end(slot), NOTHING.hash) if head is None else head

    def pruned(self, stream: str) -> list[Slot]:
        """Logs of ``stream`` were pruned. Returns those that can be forgotten."""
        self._digest = None
        slots = [slot for slot in {**self.heads, **self.lacking} if slot.stream == stream and self.pruned_end(slot)]
        return [
            slot
            for slot in slots
            if max([self.head(slot).seq, *self.lacking.get(slot, {}).values()]) <= self.pruned_end(slot)
        ]

    def held(self, slot: Slot, head: Head, source: NodeId | None) -> None:
        """``slot`` grew to ``head``, by what ``source`` sent (None: this node). Or it fell, a record broke: then what
        neighbours are known to hold of it is lacking here, and they will not say so again. (Found by ``chaos``, seed
        40235: they did a minute later, when digests had differed three times.)"""
        before, seq = self.heads.get(slot, NOTHING), head.seq
        if before is NOTHING and (self._generations.is_over(slot.stream) or self.is_withheld(slot.stream)):
            return  # it was on its way here when the space was dropped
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
            for peer, known in self.known.items():
                self.claim(peer, slot, known.get(slot, 0))
        if (self.lacking and slot in self.lacking) or (self.asked and slot in self.asked):
            self._settle(slot, seq)

    def end(self, name: str, generation: int) -> list[Slot]:
        """The space ``name`` was dropped: forget the logs of its streams before ``generation``. Which ones."""
        self._generations[name] = generation
        over = [slot for slot in {**self.heads, **self.lacking} if self._generations.is_over(slot.stream)]
        for slot in over:
            self.forget(slot)
        self.first_fetches.forget(self._generations.is_over)
        return over

    def forget(self, slot: Slot) -> None:
        """A log is no longer kept."""
        self.heads.pop(slot, None)
        self._repaired.pop(slot, None)
        if self._touched.pop(slot, None) is not None:
            self._digest, self._order = None, {}
        self._settled(slot)
        self.first_fetches.forget_log(slot)
        self.forked.pop(slot.origin, None)
        self.unask(slot)
        for known in self.known.values():
            known.pop(slot, None)

    def _settle(self, slot: Slot, seq: int) -> None:
        if self.asked and (ask := self.asked.get(slot)) and seq >= ask.upto:
            self.unask(slot)
            self._repaired[slot] = 0 if ask.is_graft else seq
        if slot not in self.lacking:
            return
        for peer in [peer for peer, upto in self.lacking.get(slot, {}).items() if upto <= seq]:
            self._disclaim(peer, slot)  # each by itself: who said to hold still more may lose it, and go

    def _settled(self, slot: Slot) -> None:
        """Nobody said to hold more of ``slot``, or not any more."""
        for peer in self.lacking.pop(slot, ()):
            self._claims[peer] -= 1

    def digest(self) -> bytes:
        """16 bytes that stand for the whole vector. Logs of proven forkers do not count (nobody agrees on those), nor
        transient ones: who comes later never holds them whole; nor logs of which nothing is held (any more): others may
        never have heard of them. (Found by ``last-copies-rot``, seed 72: its author took a log back that it had told
        of, and was asked for it for ever.)"""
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
        """Logs that changed after ``version``, in a fixed order; 0: all."""
        return sorted([slot for slot, at in self._touched.items() if at > version])

    def have(self, slot: Slot) -> Have:
        seq, digest = self.heads[slot]
        return Have(slot.stream, slot.origin[:], seq, digest)  # plain bytes are encoded without a hook

    # -- neighbours --------------------------------------------------------------------------------------------------

    def met(self, peer: NodeId) -> None:
        self.known[peer], self._claims[peer] = {}, 0
        self.first_fetches.has_met = True

    def given(self, peer: NodeId, slot: Slot, seq: int) -> None:
        """``peer`` was sent ``slot`` up to ``seq``: it has that, or its link ends."""
        known = self.known.get(peer)
        if known is not None and (slot in known or len(known) < self._claims_max):
            known[slot] = max(seq, known.get(slot, 0))

    def lost(self, peer: NodeId) -> None:
        """The link to ``peer`` ended: it is neither asked nor believed any more."""
        self.known.pop(peer, None)
        for slot in [slot for slot, ask in self.asked.items() if ask.peer == peer]:
            self.unask(slot)
        self.loads.pop(peer, None)
        for slot in [slot for slot, claims in self.lacking.items() if peer in claims]:
            self._disclaim(peer, slot)
        self._claims.pop(peer, None)

    def knows(self, peer: NodeId, slot: Slot) -> int:
        """How far ``peer`` is known to hold ``slot``: at least."""
        known = self.known.get(peer)
        return 0 if known is None else known.get(slot, 0)

    def without(self, peers: Iterable[NodeId], slot: Slot, seq: int) -> tuple[NodeId, ...]:
        """Which of these are linked, and not known to hold ``slot`` up to ``seq``."""
        found: tuple[NodeId, ...] = ()
        for peer in peers:
            if (known := self.known.get(peer)) is not None and known.get(slot, 0) < seq:
                found += (peer,)
        return found

    def news(self, listeners: Mapping[Slot, Iterable[NodeId]]) -> dict[NodeId, list[Have]]:
        """For each neighbour, the logs that it listens to and is not known to hold as far as this node."""
        known, heads = self.known, self.heads
        news: dict[NodeId, list[Have]] = {peer: [] for peer in known}
        for slot, peers in listeners.items():
            if slot in heads:
                have = self.have(slot)
                for peer in peers:
                    if peer in known and known[peer].get(slot, 0) < have.seq:
                        news[peer].append(have)
        return news

    def claims(self, peer: NodeId, entries: Iterable[Have]) -> list[Slot]:
        """``claim`` for each of these; the logs of which ``peer`` holds more. Nearly all entries name a known log that
        is held as far here."""
        known, heads, more = self.known.get(peer, {}), self.heads, []
        for entry in entries:
            slot, seq = slot_of(entry.stream, entry.origin), entry.seq
            if known.get(slot, seq) < seq <= heads.get(slot, NOTHING).seq and not self.forked:
                known[slot] = seq
            elif self.claim(peer, slot, seq):
                more.append(slot)
        return more

    def claim(self, peer: NodeId, slot: Slot, seq: int) -> bool:
        """``peer`` holds ``slot`` up to ``seq``. Whether that is more than is held here."""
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
        """``peer``'s vector is ours. What it said to hold beyond that it has given up: a disk that rotted, a log that
        was cut. (Found by ``chaos``, seed 20098: it was asked for the rest for ever.) Transient logs are not in it."""
        for slot in [slot for slot, claims in self.lacking.items() if peer in claims]:
            if not slot.stream.startswith(TRANSIENT):
                self._disclaim(peer, slot)
                if slot not in self.lacking:
                    self.unask(slot)
        self.listed(peer)

    def listed(self, peer: NodeId) -> None:
        """``peer`` has listed all its logs. What it announced over an earlier link beyond that, it has lost."""
        first = self.first_fetches
        for slot in [slot for logs in first.awaited.values() for slot, claims in logs.items() if peer in claims]:
            if offered := self.lacking.get(slot, {}).get(peer):
                first.awaited[slot.stream][slot][peer] = offered
            else:
                first.retain(slot, lambda node, upto: node != peer)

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
        """``peer`` is asked for ``slot`` up to ``upto``, after ``tries`` vain attempts."""
        self.unask(slot)
        self.asked[slot] = Ask(peer, upto, now, tries, is_graft)
        self.loads[peer] = self.loads.get(peer, 0) + 1

    def unask(self, slot: Slot) -> None:
        """It came, or will not."""
        if ask := self.asked.pop(slot, None):
            self.loads[ask.peer] -= 1

    def is_repaired(self, slot: Slot, seq: int) -> bool:
        """Whether repair asks for ``slot`` up to ``seq``, or did so last."""
        ask = self.asked.get(slot)
        return seq <= (self._repaired.get(slot, 0) if ask is None or ask.is_graft else ask.upto)

    def holders(self, slot: Slot) -> Iterator[tuple[NodeId, int]]:
        """Neighbours that said to hold more of ``slot`` than we do, and how much."""
        seq = self.head(slot).seq
        return ((peer, upto) for peer, upto in self.lacking.get(slot, {}).items() if upto > seq)

    def fork(self, origin: Origin) -> None:
        """``origin`` equivocates: nothing more of it is asked for or compared."""
        self.forked[origin] = None
        self._digest, self._order = None, {}
        for slot in [slot for slot in self.asked if slot.origin == origin]:
            self.unask(slot)
        for slot in [slot for slot in self.heads if slot.origin == origin]:
            self._touched.pop(slot, None)
        for slot in [slot for slot in self.lacking if slot.origin == origin]:
            self._settled(slot)
