"""Anti-entropy between the holders of one space: compares logs with each partner, and fetches what is missing.

Unlike ``mesh.protocol.antientropy`` it needs no link, so any message may be lost. Each question has a number, and is
repeated until it is answered. The answers also say what is on a partner's disk, which ``ready`` and a hand-over need.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

import msgspec

from mesh.base.messages import Compare, Have, Holds, Position, Want
from mesh.protocol.effects import Held
from mesh.state.replica.replica import Replica
from mesh.transport.base import SECOND, StorageFault
from mesh.transport.identity import NodeId, Origin, fingerprint

PATIENCE_NS = SECOND  # for an answer, or the next frame that was asked for
PATIENCE_MAX_NS = 8 * SECOND  # it doubles up to this
PAGE = 1024  # positions in one message: 80 KB
ASKS_MAX = 256  # logs that are requested at a time


@dataclass(slots=True)
class Partner:
    """Another holder. ``answer``: its last one, and ``logs`` the positions in it."""

    is_due: bool = True  # it is to be asked
    has_news: bool = True  # and to ask in return, since it may lack something
    number: int = 0  # of the question that is open
    again_at: int = 0
    patience_ns: int = PATIENCE_NS
    mine: list[Position] = field(default_factory=list)  # when it was asked
    pages: list[Position] = field(default_factory=list)
    answer: Holds | None = None
    logs: dict[Origin, Position] = field(default_factory=dict)
    first: dict[Origin, Position] | None = None  # its logs when this node began to fetch the space


class Exchange:
    """``peer_holds`` gets each answer, to notice a restored backup."""

    def __init__(self, replica: Replica, peer_holds: Callable[[NodeId, Iterable[Have]], None]) -> None:
        self._replica, self._peer_holds = replica, peer_holds
        self._env, self._network = replica.services.env, replica.services.network
        self._rng = self._env.rng("holders")
        self.partners: dict[NodeId, Partner] = {}
        self.number = int.from_bytes(self._env.entropy(6), "big")  # of the last question
        self._asked: dict[Origin, tuple[NodeId, int]] = {}
        self._moved_at: dict[NodeId, int] = {}  # when a requested frame last came from each
        self._patience_ns = PATIENCE_NS
        replica.state.backup.awaits_answer = True

    @property
    def is_busy(self) -> bool:
        return bool(self._asked) or any(each.is_due or each.number for each in self.partners.values())

    def set_partners(self, nodes: Iterable[NodeId]) -> None:
        self.partners = {node: self.partners.get(node) or Partner() for node in nodes}

    def compare(self, nodes: Iterable[NodeId]) -> None:
        """Compare with these at the next ``step``, in both directions."""
        for node in nodes:
            if (partner := self.partners.get(node)) is not None:
                partner.is_due = partner.has_news = True

    def start_over(self) -> None:
        """``has_fetched`` counts only answers to questions from now on."""
        for partner in self.partners.values():
            partner.first, partner.number = None, 0
        self.compare(self.partners)

    def step(self, invitation: Callable[[NodeId], int], *, is_leaving: bool) -> None:
        """Send the questions and requests that are due."""
        self._fetch()
        now = self._env.mono()
        due = [node for node, it in self.partners.items() if (now >= it.again_at if it.number else it.is_due)]
        mine = self._positions() if due else []
        for node in due:
            partner = self.partners[node]
            is_mutual = partner.has_news or bool(partner.number)
            partner.patience_ns = min(2 * partner.patience_ns, PATIENCE_MAX_NS) if partner.number else PATIENCE_NS
            self.number += 1
            partner.number, partner.again_at = self.number, now + partner.patience_ns
            partner.mine, partner.pages = mine, []
            partner.is_due = partner.has_news = False
            question = Compare(self._replica.name, self.number, _digest(mine), is_mutual, invitation(node), is_leaving)
            self._network.post(node, question)

    # -- comparing ---------------------------------------------------------------------------------------------------

    def _positions(self) -> list[Position]:
        own, found = self._replica.state.own, []
        for origin, log in sorted(self._replica.logs.items()):
            if (head := log.saved if log is own else log.head).seq:
                found.append(Position(bytes(origin), head.seq, head.hash, log.saved.seq))
        return found

    def answer(self, peer: NodeId, question: Compare, *, is_keeper: bool, is_complete: bool) -> None:
        if question.is_leaving and any(log.unsaved for log in self._replica.logs.values()):
            self._replica.services.journal.hasten()
        mine = self._positions()
        is_same = question.digest == _digest(mine)
        told = [] if is_same else mine
        for at in range(0, len(told) or 1, PAGE):
            page = told[at : at + PAGE]
            answer = Holds(question.stream, question.number, is_keeper, is_complete, is_same, len(told), page)
            self._network.post(peer, answer)
        if not is_same:
            for proof in self._replica.state.forks.proofs.values():
                self._network.post(peer, proof)
            if question.is_mutual and peer in self.partners:
                self.partners[peer].is_due = True

    def on_answer(self, peer: NodeId, answer: Holds) -> None:
        partner, replica = self.partners.get(peer), self._replica
        if partner is None or not 0 < answer.number == partner.number:
            return
        partner.pages += answer.positions
        if len(partner.pages) < min(answer.total, replica.services.config.origins_max):
            return
        partner.logs = {Origin(each.origin): each for each in (partner.mine if answer.is_same else partner.pages)}
        if partner.first is None or (partner.answer is not None and answer.is_complete > partner.answer.is_complete):
            partner.first = partner.logs
        partner.answer, partner.number, partner.mine, partner.pages = answer, 0, [], []
        replica.state.backup.awaits_answer = False
        self._peer_holds(peer, [Have(replica.name, each.origin, each.seq, each.head) for each in partner.logs.values()])
        for origin, theirs in partner.logs.items():
            log = replica.logs.get(origin)
            if log is not None and not log.fork and 0 < theirs.seq == log.head.seq and theirs.head != log.head.hash:
                self._network.post(peer, Want(replica.name, origin, theirs.seq - 1))  # both frames prove a fork

    def has_fetched(self, partner: Partner) -> bool:
        """Whether all that it had at its first answer, and still has, is here."""
        return partner.first is not None and not any(
            self.lacks(origin, min(each.seq, partner.logs[origin].seq))
            for origin, each in partner.first.items()
            if origin in partner.logs
        )

    # -- frames ------------------------------------------------------------------------------------------------------

    def push(self, held: Held, nodes: Iterable[NodeId]) -> None:
        """Send a new frame. Where it may not arrive, a comparison follows."""
        origin = held.slot.origin
        for node in nodes:
            partner = self.partners[node]
            if (theirs := partner.logs.get(origin)) is not None and theirs.seq >= held.head.seq:
                continue
            # Not before its first answer: it may know another history of this log, if this disk is a restored backup.
            raw = None if partner.answer is None else self._frame_of(held)
            if raw is None or not self._network.push(node, raw):
                partner.is_due = partner.has_news = True

    def _frame_of(self, held: Held) -> bytes | None:
        try:
            return self._replica.frame_at(self._replica.logs[held.slot.origin], held.first) if held.size else None
        except StorageFault:
            return None

    def on_held(self, held: Held) -> bool:
        """Whether that completes a request."""
        peer, upto = self._asked.get(held.slot.origin, (None, 0))
        if peer is not None and peer == held.source:
            self._moved_at[peer], self._patience_ns = self._env.mono(), PATIENCE_NS
        return 0 < upto <= held.head.seq

    def lacks(self, origin: Origin, seq: int) -> bool:
        """Whether that position of a log has yet to arrive."""
        if (log := self._replica.logs.get(origin)) is None:
            return seq > self._replica.state.pruned_end(origin)
        return log.head.seq < (min(seq, log.fork - 1) if log.fork else seq)

    def _fetch(self) -> None:
        """Request each missing log from one partner. One that does not deliver is compared again."""
        now = self._env.mono()
        asked = {log: ask for log, ask in self._asked.items() if ask[0] in self.partners and self.lacks(log, ask[1])}
        moved = {peer: self._moved_at[peer] for peer, _ in asked.values()}
        if late := [peer for peer, at in moved.items() if now - at > self._patience_ns]:
            moved.update(dict.fromkeys(late, now))
            if silent := set(late).difference(self._network.arriving()):
                asked = {log: ask for log, ask in asked.items() if ask[0] not in silent}
                self._patience_ns = min(2 * self._patience_ns, PATIENCE_MAX_NS)
                self.compare(self.partners)
        self._asked, self._moved_at = asked, moved
        for node in self._rng.sample([*self.partners], len(self.partners)):
            for origin, theirs in self.partners[node].logs.items():
                if origin not in asked and len(asked) < ASKS_MAX and self.lacks(origin, theirs.seq):
                    asked[origin] = node, theirs.seq
                    moved.setdefault(node, now)
                    log = self._replica.logs.get(origin)
                    after = self._replica.state.pruned_end(origin) if log is None else log.head.seq
                    self._network.post(node, Want(self._replica.name, origin, after))


def _digest(positions: list[Position]) -> bytes:
    return fingerprint(msgspec.msgpack.encode(positions))
