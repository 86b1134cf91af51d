"""Asks neighbours whether they reach a member that has no link to this node.

A link that closed is evidence at once, since a dead process closes its connections: where nobody reaches the member and
its host says that nobody listens, it is down within a round trip. What it comes to is for membership to draw.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Iterator
from typing import TypeAlias

from msgspec import Struct

from mesh.base.messages import ProbeFor
from mesh.protocol.effects import CancelTimer, Connect, Effect, Send, SetTimer
from mesh.protocol.members import Member
from mesh.transport.base import SECOND
from mesh.transport.identity import NodeId


class Finding(enum.Enum):
    """What an inquiry about a member came to."""

    OPEN = 0  # answers are outstanding
    ALIVE = 1  # somebody reaches it
    DEAD = 2  # nobody has a link to it, and its host says that nobody listens
    MUTE = 3  # everybody asked lost it just now, but its host does not answer: a crash caught in the act, or a cut
    UNCLEAR = 4  # neither: suspicion, with its time to refute, decides


class Inquiry:
    """A member we are not linked to: who was asked about it, and what became of the dial."""

    __slots__ = ("asked", "dial", "due", "number", "target")

    def __init__(self, target: NodeId, number: int, asked: Iterable[NodeId], dial: str) -> None:
        self.target, self.number = target, number
        self.asked: dict[NodeId, str | None] = dict.fromkeys(asked)  # None: no answer yet
        self.due = 0  # when it is judged at the latest
        self.dial = dial  # "" under way, "refused", "failed"

    def finding(self, *, deadline: bool) -> Finding:
        """What is known by now; past the ``deadline`` what is missing counts as silence."""
        verdicts = self.asked.values()
        if "alive" in verdicts:
            return Finding.ALIVE
        if not deadline and (None in verdicts or not self.dial):
            return Finding.OPEN
        if self.dial == "refused" and all(verdict in ("closed", "unlinked") for verdict in verdicts):
            return Finding.DEAD
        if verdicts and all(verdict == "closed" for verdict in verdicts):
            return Finding.MUTE
        return Finding.UNCLEAR


class Found(Struct, frozen=True):
    """Inside swim: the inquiry about ``member`` is over."""

    member: NodeId
    finding: Finding


InquiryEffect: TypeAlias = Effect | Found


class Inquiries:
    """One ``Inquiry`` a member, until it is judged; and which links closed lately, for when others ask."""

    __slots__ = ("_closed", "_inquiries", "_late_ns", "_memory_ns", "_number", "_wait_ns")

    def __init__(self, *, number: Callable[[], int], wait_ns: Callable[[], int], memory_ns: int, late_ns: int) -> None:
        self._number, self._wait_ns = number, wait_ns
        self._memory_ns, self._late_ns = memory_ns, late_ns
        self._inquiries: dict[NodeId, Inquiry] = {}
        self._closed: dict[NodeId, int] = {}  # when a link to it closed unexpectedly

    def __iter__(self) -> Iterator[NodeId]:
        return iter(self._inquiries)

    # -- links that closed -------------------------------------------------------------------------------------------

    def on_link_up(self, peer: NodeId) -> list[InquiryEffect]:
        """There is a link again: nothing to ask about."""
        self._closed.pop(peer, None)
        return self.end(peer)

    def closed(self, peer: NodeId, now: int) -> None:
        """The link to ``peer`` ended, and nobody here wanted that."""
        self._closed[peer] = now

    def has_closed(self, peer: NodeId, now: int) -> bool:
        """Whether that was lately enough to be an answer."""
        return now - self._closed.get(peer, -SECOND << 20) < self._memory_ns

    def prune(self, now: int) -> None:
        """Forget the links that closed too long ago."""
        self._closed = {peer: when for peer, when in self._closed.items() if now - when < self._memory_ns}

    # -- asking ------------------------------------------------------------------------------------------------------

    def begin(self, member: Member, peers: Iterable[NodeId], now: int, *, redial: bool) -> list[InquiryEffect]:
        """Nobody home? Ask every other neighbour, and dial again."""
        target = member.record.node
        if target in self._inquiries:
            return []
        number = self._number()
        asked = [peer for peer in peers if peer != target]
        inquiry = self._inquiries[target] = Inquiry(target, number, asked, dial="" if redial else "failed")
        out: list[InquiryEffect] = [Connect(target, member.record.addresses)] if redial else []
        out += [Send(peer, ProbeFor(number, target)) for peer in asked]
        out.append(self._wait(inquiry, now))
        return out + self._judge(inquiry)

    def _wait(self, inquiry: Inquiry, now: int) -> SetTimer:
        after_ns = self._wait_ns()
        inquiry.due = now + after_ns
        return SetTimer(("swim", "inquiry", inquiry.target), after_ns)

    def on_due(self, target: NodeId, now: int) -> list[InquiryEffect]:
        """The timer of the inquiry about ``target`` rang."""
        inquiry = self._inquiries.get(target)
        if inquiry is None:
            return []
        if now - inquiry.due > self._late_ns:
            return [self._wait(inquiry, now)]  # we slept: the answers are waiting in our own queue
        return self._judge(inquiry, deadline=True)

    def on_verdict(self, peer: NodeId, number: int, target: NodeId, verdict: str) -> list[InquiryEffect] | None:
        """``peer`` says whether it reaches ``target``; ``None``: to no question asked here."""
        inquiry = self._inquiries.get(target)
        if inquiry and inquiry.number == number and peer in inquiry.asked:
            inquiry.asked[peer] = verdict
            return self._judge(inquiry)
        return None

    def on_dialled(self, target: NodeId, refused: bool) -> list[InquiryEffect]:
        """No dial reached ``target``. ``refused``: its host says that nobody listens."""
        inquiry = self._inquiries.get(target)
        if inquiry is None:
            return []
        inquiry.dial = "refused" if refused else "failed"
        return self._judge(inquiry)

    def without(self, peer: NodeId) -> list[InquiryEffect]:
        """The link to ``peer`` ended: what it was asked it does not answer."""
        out: list[InquiryEffect] = []
        for inquiry in [*self._inquiries.values()]:
            if peer in inquiry.asked and inquiry.asked.pop(peer) is None:
                out += self._judge(inquiry)
        return out

    def _judge(self, inquiry: Inquiry, *, deadline: bool = False) -> list[InquiryEffect]:
        finding = inquiry.finding(deadline=deadline)
        if finding is Finding.OPEN:
            return []
        return [*self.end(inquiry.target), Found(inquiry.target, finding)]

    def end(self, target: NodeId) -> list[InquiryEffect]:
        """There is no more to ask about ``target``."""
        return [CancelTimer(("swim", "inquiry", target))] if self._inquiries.pop(target, None) else []
