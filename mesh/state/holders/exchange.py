"""Anti-entropy between the holders of one space: compares logs with each partner, and fetches what is missing.

Unlike ``mesh.protocol.antientropy`` it needs no link, so any message may be lost. Each ``Compare`` has a number, and is
repeated until it is answered. An answer also reports what is on the partner's disk, for ``ready`` and hand-overs.

A partner is another holder with which this node exchanges changes. It answers a ``Compare`` with one or more
``Holds`` messages. Missing frames are then requested with ``Want``.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from gossamer.mesh.base.messages import Compare, Have, Holds, Position, Want
from gossamer.mesh.base.wire import frame_or_offer
from gossamer.mesh.protocol.effects import Held
from gossamer.mesh.state.replica.replica import Replica
from gossamer.transport.base import SECOND, StorageFault
from gossamer.transport.identity import NodeId, Origin, fingerprint

TIMEOUT_NS = SECOND  # for an answer, or the next frame that was asked for
TIMEOUT_MAX_NS = 8 * SECOND  # it doubles up to this
PAGE = 1024  # positions in one message: 80 KB
ASKS_MAX = 256  # logs that are requested at a time


@dataclass(slots=True)
class Partner:
    """The state of the exchange with one other holder."""

    is_due: bool = True  # the next step sends it a ``Compare``
    has_news: bool = True  # it may lack something, so the ``Compare`` invites one in return

    # The open ``Compare``.
    number: int = 0  # 0 if there is none
    again_at: int = 0  # when it is repeated
    timeout_ns: int = TIMEOUT_NS
    mine: list[Position] = field(default_factory=list)  # this node's positions when it asked
    pages: list[Position] = field(default_factory=list)  # the part of the answer that has arrived

    # The complete answers.
    answer: Holds | None = None  # the last one
    logs: dict[Origin, Position] = field(default_factory=dict)  # the positions in it
    first: dict[Origin, Position] | None = None  # the positions that this node must reach for ``has_fetched``

    def needs_compare(self, now: int) -> bool:
        return now >= self.again_at if self.number else self.is_due


class _LogRequest(NamedTuple):
    """A request to ``peer`` for a log up to ``seq``."""

    peer: NodeId
    seq: int


class Exchange:
    """The exchange of one replica with all its partners. ``Holding`` chooses them, and calls ``step``."""

    def __init__(self, replica: Replica, peer_holds: Callable[[NodeId, Iterable[Have]], None]) -> None:
        self._replica = replica
        self._peer_holds = peer_holds  # receives each answer, to detect a restored backup
        self._env = replica.services.env
        self._network = replica.services.network
        self._rng = self._env.rng("holders")
        self.partners: dict[NodeId, Partner] = {}
        # The number of the last ``Compare``. It starts at random, so that an answer to an earlier run does not match.
        self.number = int.from_bytes(self._env.entropy(6), "big")
        self._asked: dict[Origin, _LogRequest] = {}
        self._progress_at: dict[NodeId, int] = {}  # when a requested frame last came from each partner
        self._timeout_ns = TIMEOUT_NS  # for the next such frame
        replica.state.backup.awaits_answer = True

    @property
    def is_busy(self) -> bool:
        return bool(self._asked) or any(partner.is_due or partner.number for partner in self.partners.values())

    def set_partners(self, nodes: Iterable[NodeId]) -> None:
        self.partners = {node: self.partners.get(node) or Partner() for node in nodes}

    def compare(self, nodes: Iterable[NodeId]) -> None:
        """Compare with these at the next ``step``, in both directions."""
        for node in nodes:
            partner = self.partners.get(node)
            if partner is not None:
                partner.is_due = True
                partner.has_news = True

    def start_over(self) -> None:
        """Ask all partners again. From now on, ``has_fetched`` counts only their new answers."""
        for partner in self.partners.values():
            partner.first = None
            partner.number = 0
        self.compare(self.partners)

    def step(self, invitation: Callable[[NodeId], int], *, is_leaving: bool) -> None:
        """Send the ``Compare`` and ``Want`` messages that are due.

        ``invitation`` returns the number of keepers for a partner that should be one of them, and 0 for any other. With
        ``is_leaving``, the partners commit without delay, since this node waits until they have its data on disk.
        """
        self._fetch()
        now = self._env.mono()
        due = [node for node, partner in self.partners.items() if partner.needs_compare(now)]
        mine = self._positions() if due else []
        for node in due:
            partner = self.partners[node]
            is_mutual = partner.has_news or bool(partner.number)
            partner.timeout_ns = min(2 * partner.timeout_ns, TIMEOUT_MAX_NS) if partner.number else TIMEOUT_NS
            self.number += 1
            partner.number = self.number
            partner.again_at = now + partner.timeout_ns
            partner.mine = mine
            partner.pages = []
            partner.is_due = False
            partner.has_news = False
            compare = Compare(self._replica.name, self.number, _digest(mine), is_mutual, invitation(node), is_leaving)
            self._network.post(node, compare)

    # -- comparing ---------------------------------------------------------------------------------------------------

    def _positions(self) -> list[Position]:
        own = self._replica.state.own
        found = []
        for origin, log in sorted(self._replica.logs.items()):
            head = log.saved if log is own else log.head  # own writes are announced only once they are on disk
            if head.seq:
                found.append(Position(bytes(origin), head.seq, head.hash, log.saved.seq))
        return found

    def answer(self, peer: NodeId, compare: Compare, *, is_keeper: bool, is_complete: bool) -> None:
        """Send this node's positions in pages, unless the digest in ``compare`` shows that they equal the peer's."""
        if compare.is_leaving and any(log.unsaved for log in self._replica.logs.values()):
            self._replica.services.journal.hasten()
        mine = self._positions()
        is_same = compare.digest == _digest(mine)
        positions = [] if is_same else mine
        for at in range(0, len(positions) or 1, PAGE):
            page = positions[at : at + PAGE]
            answer = Holds(compare.stream, compare.number, is_keeper, is_complete, is_same, len(positions), page)
            self._network.post(peer, answer)
        forks = self._replica.state.forks
        for origin, proof in forks.proofs.items():
            # The writer of a forked log answers the proof by asking for the frames that it has to repeat.
            if not is_same or (origin.node == peer and origin in forks.dropped):
                self._network.post(peer, proof)
        if not is_same and compare.is_mutual and peer in self.partners:
            self.partners[peer].is_due = True

    def on_answer(self, peer: NodeId, answer: Holds) -> None:
        partner = self.partners.get(peer)
        replica = self._replica
        if partner is None or not 0 < answer.number == partner.number:
            return
        partner.pages += answer.positions
        if len(partner.pages) < min(answer.total, replica.services.config.origins_max):
            return
        positions = partner.mine if answer.is_same else partner.pages
        partner.logs = {Origin(position.origin): position for position in positions}
        # The target stays fixed, so that a fetch ends although the partner continues to write. It moves only when the
        # partner has completed its own fetch, since its earlier answer covered just a part of the space.
        if partner.first is None or (partner.answer is not None and answer.is_complete > partner.answer.is_complete):
            partner.first = partner.logs
        partner.answer = answer
        partner.number = 0
        partner.mine = []
        partner.pages = []
        replica.state.backup.awaits_answer = False
        heads = [Have(replica.name, theirs.origin, theirs.seq, theirs.head) for theirs in partner.logs.values()]
        self._peer_holds(peer, heads)
        for origin, theirs in partner.logs.items():
            log = replica.logs.get(origin)
            if log is not None and not log.fork and 0 < theirs.seq == log.head.seq and theirs.head != log.head.hash:
                self._network.post(peer, Want(replica.name, origin, theirs.seq - 1))  # both frames prove a fork

    def has_fetched(self, partner: Partner) -> bool:
        """Whether this node has all that ``partner`` had at its first answer and still has."""
        return partner.first is not None and not any(
            self.lacks(origin, min(position.seq, partner.logs[origin].seq))
            for origin, position in partner.first.items()
            if origin in partner.logs
        )

    # -- frames ------------------------------------------------------------------------------------------------------

    def push(self, held: Held, nodes: Iterable[NodeId]) -> None:
        """Send a new frame. Where it may not arrive, a comparison follows."""
        origin = held.slot.origin
        for node in nodes:
            partner = self.partners[node]
            theirs = partner.logs.get(origin)
            if theirs is not None and theirs.seq >= held.head.seq:
                continue
            # Wait for its first answer. If this disk is a restored backup, it may have another history of the log.
            raw = None if partner.answer is None else self._frame_of(held)
            if raw is None or not self._network.push(node, raw):
                partner.is_due = True
                partner.has_news = True

    def _frame_of(self, held: Held) -> bytes | None:
        if not held.size:
            return None
        log = self._replica.logs[held.slot.origin]
        try:
            raw = self._replica.frame_at(log, held.first)
        except StorageFault:
            return None
        return None if raw is None else frame_or_offer(raw)

    def on_held(self, held: Held) -> bool:
        """Note that a log has grown, and return whether that completes a request."""
        request = self._asked.get(held.slot.origin)
        if request is None:
            return False
        if request.peer == held.source:
            self._progress_at[request.peer] = self._env.mono()
            self._timeout_ns = TIMEOUT_NS
        return 0 < request.seq <= held.head.seq

    def lacks(self, origin: Origin, seq: int) -> bool:
        """Whether that position of a log has yet to arrive."""
        log = self._replica.logs.get(origin)
        if log is None:
            return seq > self._replica.state.pruned_end(origin)
        return log.head.seq < (min(seq, log.fork - 1) if log.fork else seq)

    def _fetch(self) -> None:
        """Request each missing log from one partner. One that does not deliver is compared again."""
        now = self._env.mono()
        asked = {
            origin: request
            for origin, request in self._asked.items()
            if request.peer in self.partners and self.lacks(origin, request.seq)
        }
        progress_at = {request.peer: self._progress_at[request.peer] for request in asked.values()}
        if late := [peer for peer, at in progress_at.items() if now - at > self._timeout_ns]:
            progress_at.update(dict.fromkeys(late, now))
            # A partner is not silent if its data has arrived, and only waits to be verified or applied.
            if silent := set(late).difference(self._network.arriving()):
                asked = {origin: request for origin, request in asked.items() if request.peer not in silent}
                self._timeout_ns = min(2 * self._timeout_ns, TIMEOUT_MAX_NS)
                self.compare(self.partners)
        self._asked = asked
        self._progress_at = progress_at
        for node in self._rng.sample([*self.partners], len(self.partners)):
            for origin, theirs in self.partners[node].logs.items():
                if origin not in asked and len(asked) < ASKS_MAX and self.lacks(origin, theirs.seq):
                    asked[origin] = _LogRequest(node, theirs.seq)
                    progress_at.setdefault(node, now)
                    log = self._replica.logs.get(origin)
                    after = self._replica.state.pruned_end(origin) if log is None else log.head.seq
                    self._network.post(node, Want(self._replica.name, origin, after))


def _digest(positions: list[Position]) -> bytes:
    return fingerprint(msgspec.msgpack.encode(positions))
