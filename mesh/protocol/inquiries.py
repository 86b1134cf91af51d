"""Fast failure detection: asks the neighbours whether they reach a member that has no link to this node.

The system closes the connections of a process that dies, so a closed link is evidence at once. If no peer reaches the
member and its host refuses a new connection, ``Swim`` declares it down within a round trip, without a suspicion.

It does the same without a refusal if all peers report that their own links to the member have just closed. In the other
cases in which no peer reaches the member, it is only suspected. If no link has closed, that is left to the peers that
have one.

Each peer answers with a verdict: "alive" (the member answered its probe), "silent" (it did not), "closed" (their link
closed unexpectedly a short time ago) or "unlinked" (they have no link).
"""

import enum
from collections.abc import Callable, Iterable, Iterator

from msgspec import Struct

from gossamer.mesh.base.messages import ProbeFor
from gossamer.mesh.protocol.effects import CancelTimer, Connect, Effect, Send, SetTimer
from gossamer.mesh.protocol.members import Member
from gossamer.transport.base import SECOND
from gossamer.transport.identity import NodeId

QUEUED_NS_MAX = 30 * SECOND  # the longest wait for a verdict behind other data: about 1 MB at 256 kbit/s


class Finding(enum.Enum):
    """The result of an inquiry about a member."""

    OPEN = 0  # answers are outstanding
    ALIVE = 1  # a peer reaches it
    DEAD = 2  # no peer has a link to it, and its host refuses connections
    MUTE = 3  # all peers have just lost their link to it, and its host does not answer: a crash or a partition
    UNCLEAR = 4  # it is suspected, which gives it time to refute
    WATCHED = 5  # it missed one probe of a peer, as is usual on a busy link; that peer suspects it if it stays silent


class Inquiry:
    """The evidence about one member without a link: the verdicts of the peers, and the result of dialling it."""

    __slots__ = ("asked", "began", "dial", "due", "has_closed", "number", "target")

    def __init__(
        self,
        target: NodeId,
        number: int,
        asked: Iterable[NodeId],
        dial: str,
        *,
        began: int = 0,
        has_closed: bool = True,
    ) -> None:
        self.target = target
        self.number = number  # matches the verdicts with this inquiry
        self.asked: dict[NodeId, str | None] = dict.fromkeys(asked)  # each peer's verdict; None until it answers
        self.began = began
        self.due = 0  # when it is judged, unless a verdict may still be on its way
        self.has_closed = has_closed  # the cause is a closed link, and not mere silence
        self.dial = dial  # "refused", "failed", or empty while it is running

    def finding(self, *, deadline: bool) -> Finding:
        """Judge the evidence so far. After the ``deadline``, missing answers count as silence."""
        verdicts = self.asked.values()
        if "alive" in verdicts:
            return Finding.ALIVE
        if not deadline and (None in verdicts or not self.dial):
            return Finding.OPEN
        # A refused dial alone is not enough, since a firewall or an old address causes one too.
        if self.dial == "refused" and all(verdict in ("closed", "unlinked") for verdict in verdicts):
            return Finding.DEAD
        if verdicts and all(verdict == "closed" for verdict in verdicts):
            return Finding.MUTE
        if "silent" in verdicts and not self.has_closed:
            return Finding.WATCHED
        return Finding.UNCLEAR


class InquiryEnded(Struct, frozen=True):
    """A result for ``Swim``: the inquiry about ``member`` has ended."""

    member: NodeId
    finding: Finding


type InquiryEffect = Effect | InquiryEnded


class Inquiries:
    """The open inquiries, at most one for each member.

    It also remembers which links have closed lately, so that this node can answer the inquiries of its peers.
    """

    __slots__ = ("_closed", "_inquiries", "_is_heard", "_late_ns", "_memory_ns", "_number", "_wait_ns")

    def __init__(
        self,
        *,
        number: Callable[[], int],
        wait_ns: Callable[[], int],
        is_heard: Callable[[NodeId, int], bool],
        memory_ns: int,
        late_ns: int,
    ) -> None:
        self._number = number  # returns a new number for an inquiry
        self._wait_ns = wait_ns  # returns the timeout, which depends on this node's health
        self._is_heard = is_heard  # whether data has arrived from a peer shortly before the given time
        self._memory_ns = memory_ns  # how long a closed link is remembered
        self._late_ns = late_ns  # a timer that is later than this shows that this node was paused
        self._inquiries: dict[NodeId, Inquiry] = {}
        self._closed: dict[NodeId, int] = {}  # when a link to it closed unexpectedly

    def __iter__(self) -> Iterator[NodeId]:
        return iter(self._inquiries)

    # -- links that closed -------------------------------------------------------------------------------------------

    def on_link_up(self, peer: NodeId) -> list[InquiryEffect]:
        """End the inquiry about ``peer``, which has a link again."""
        self._closed.pop(peer, None)
        return self.end(peer)

    def closed(self, peer: NodeId, now: int) -> None:
        """Record that the link to ``peer`` closed unexpectedly."""
        self._closed[peer] = now

    def has_closed(self, peer: NodeId, now: int) -> bool:
        """Whether the link to ``peer`` closed unexpectedly a short time ago."""
        closed_at = self._closed.get(peer)
        return closed_at is not None and now - closed_at < self._memory_ns

    def prune(self, now: int) -> None:
        """Forget the links that closed too long ago."""
        self._closed = {peer: when for peer, when in self._closed.items() if now - when < self._memory_ns}

    # -- asking ------------------------------------------------------------------------------------------------------

    def begin(self, member: Member, peers: Iterable[NodeId], now: int, *, redial: bool) -> list[InquiryEffect]:
        """Ask all ``peers`` whether they reach ``member``. With ``redial``, also dial it."""
        target = member.record.node
        if target in self._inquiries:
            return []
        number = self._number()
        asked = [peer for peer in peers if peer != target]
        inquiry = Inquiry(target, number, asked, dial="" if redial else "failed", began=now, has_closed=redial)
        self._inquiries[target] = inquiry
        out: list[InquiryEffect] = [Connect(target, member.record.addresses)] if redial else []
        out += [Send(peer, ProbeFor(number, target)) for peer in asked]
        out.append(self._wait(inquiry, now))
        return out + self._judge(inquiry)

    def _wait(self, inquiry: Inquiry, now: int) -> SetTimer:
        after_ns = self._wait_ns()
        inquiry.due = now + after_ns
        return SetTimer(("swim", "inquiry", inquiry.target), after_ns)

    def on_due(self, target: NodeId, now: int) -> list[InquiryEffect]:
        """Judge the inquiry about ``target`` at its deadline."""
        inquiry = self._inquiries.get(target)
        if inquiry is None:
            return []
        if now - inquiry.due > self._late_ns:
            return [self._wait(inquiry, now)]  # this node was paused, so the answers may be in its own queue
        awaited = [peer for peer, verdict in inquiry.asked.items() if verdict is None]
        may_wait = not inquiry.has_closed and now - inquiry.began < QUEUED_NS_MAX
        if may_wait and any(self._is_heard(peer, now) for peer in awaited):
            # That link works, and keeps its order. A refutation would wait behind the same data as the verdict does.
            return [self._wait(inquiry, now)]
        return self._judge(inquiry, deadline=True)

    def on_verdict(self, peer: NodeId, number: int, target: NodeId, verdict: str) -> list[InquiryEffect] | None:
        """Record whether ``peer`` reaches ``target``. Return None if the verdict belongs to no open inquiry."""
        inquiry = self._inquiries.get(target)
        if inquiry and inquiry.number == number and peer in inquiry.asked:
            inquiry.asked[peer] = verdict
            return self._judge(inquiry)
        return None

    def on_dialled(self, target: NodeId, refused: bool) -> list[InquiryEffect]:
        """Record that dialling ``target`` has failed. ``refused``: its host refused the connection."""
        inquiry = self._inquiries.get(target)
        if inquiry is None:
            return []
        inquiry.dial = "refused" if refused else "failed"
        return self._judge(inquiry)

    def without(self, peer: NodeId) -> list[InquiryEffect]:
        """Remove ``peer`` from all inquiries. Its link has closed, so no answer will come."""
        out: list[InquiryEffect] = []
        for inquiry in [*self._inquiries.values()]:
            if peer in inquiry.asked and inquiry.asked.pop(peer) is None:
                out += self._judge(inquiry)
        return out

    def _judge(self, inquiry: Inquiry, *, deadline: bool = False) -> list[InquiryEffect]:
        finding = inquiry.finding(deadline=deadline)
        if finding is Finding.OPEN:
            return []
        return [*self.end(inquiry.target), InquiryEnded(inquiry.target, finding)]

    def end(self, target: NodeId) -> list[InquiryEffect]:
        """Cancel the inquiry about ``target``, if there is one."""
        return [CancelTimer(("swim", "inquiry", target))] if self._inquiries.pop(target, None) else []
