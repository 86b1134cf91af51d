"""The pool of on-demand links, which are outside the overlay: decides when one is probed, released or closed.

An idle link costs nothing, so nothing shows that its path has failed. It is probed before it is used again, and while
an answer is outstanding. If the peer stays silent, the link is closed.

A working link is closed only when both ends agree, so that no message is under way: the end that sends
``Release`` sends nothing more until the other has closed the link, or has answered ``Retain``.

Time is counted in ticks. So the time in which this node did not run is no evidence against a peer. The tick also
numbers a probe, so that its answer is not mistaken for that to a later one.
"""

from collections.abc import Callable, Container

from msgspec import Struct

from gossamer.mesh.base.messages import Probe, Release, Retain
from gossamer.mesh.protocol.effects import CloseLink, Send
from gossamer.transport.base import MILLISECOND, SECOND
from gossamer.transport.identity import NodeId

TICK_NS = 250 * MILLISECOND
FRESH_TICKS = 12  # a link that was silent for longer is probed before use: the overlay notices a partition in this time
CHECK_TICKS = 5  # the timeout of the probe before use; four round trips are added
QUIET_TICKS = 4  # while an answer is outstanding, the link is probed after this much silence
SILENT_TICKS = 12  # while an answer is outstanding, the link is closed after this much silence and four round trips


class _CachedLink(Struct):
    """The state of one link. All times are in ticks."""

    heard: int  # when something last arrived
    expires: int  # when it is released, unless it is used before
    slack: int  # four round trips, which are added to each timeout
    asked: int | None = None  # since when an answer is expected
    is_unanswered: bool = False  # nothing has arrived since the last message was sent
    is_checking: bool = False  # it was idle, and new requests wait for the answer to a probe
    is_releasing: bool = False  # it is about to close, so nothing may be sent


class LinkCache:
    """The links on demand of one node. Above ``size``, those that were unused for longest are released."""

    def __init__(self, size: int, idle_s: float) -> None:
        self._size = size
        self._idle_ticks = max(2, int(idle_s * SECOND) // TICK_NS)
        self._now = 0  # in ticks
        self.links: dict[NodeId, _CachedLink] = {}

    def add(self, peer: NodeId, rtt_ns: int, *, is_spare: bool = False) -> None:
        """Add a link. One that ``is_spare`` was evicted by the overlay, and is released soon unless it is used."""
        lifetime = 1 if is_spare else self._idle_ticks
        self.links[peer] = _CachedLink(heard=self._now, expires=self._now + lifetime, slack=4 * rtt_ns // TICK_NS)

    def is_ready(self, peer: NodeId) -> bool:
        """Whether a new request may take the link."""
        link = self.links[peer]
        return not (link.is_checking or link.is_releasing)

    def is_releasing(self, peer: NodeId) -> bool:
        """Whether the link is about to be closed by agreement."""
        return peer in self.links and self.links[peer].is_releasing

    def is_silent(self, peer: NodeId) -> bool:
        """Whether nothing has arrived for twice ``QUIET_TICKS``, so that the other end may have closed the link."""
        return self._now - self.links[peer].heard >= 2 * QUIET_TICKS

    def check(self, peer: NodeId) -> list[Send]:
        """Probe a link that is about to be used, if it has been silent for too long."""
        link = self.links[peer]
        link.expires = self._now + self._idle_ticks
        if link.asked is not None or link.is_releasing or self._now - link.heard <= FRESH_TICKS:
            return []
        link.asked = self._now
        link.is_checking = True
        return [Send(peer, Probe(self._now))]

    def try_use(self, peer: NodeId, *, is_answer: bool) -> bool:
        """Record a use of the link, and return whether the message may be sent now."""
        link = self.links[peer]
        link.expires = self._now + self._idle_ticks
        if not is_answer:
            link.is_unanswered = True
            if link.asked is None:
                link.asked = self._now
        return not link.is_releasing

    def heard(self, peer: NodeId, *, is_use: bool = False) -> None:
        """Record that something has arrived. Only a use, unlike a probe, postpones the release."""
        link = self.links[peer]
        link.heard = self._now
        link.is_checking = False
        link.is_unanswered = False
        link.asked = self._now if link.is_releasing else None
        if is_use:
            link.expires = self._now + self._idle_ticks

    def on_release(self, peer: NodeId, *, is_needed: bool) -> list[Send | CloseLink]:
        """Handle the peer's ``Release``: close the link, or answer ``Retain`` if this node still needs it."""
        if is_needed:
            return [Send(peer, Retain())]
        self.links[peer].is_releasing = True
        return [CloseLink(peer, "evicted")]

    def on_retain(self, peer: NodeId) -> None:
        self.links[peer].is_releasing = False
        self.heard(peer, is_use=True)

    def tick(self, busy: Container[NodeId], is_held: Callable[[NodeId], bool]) -> list[Send | CloseLink]:
        """Advance the time: probe or close the silent links, and release the idle ones.

        ``busy`` has the peers with an open request or stream. ``is_held`` returns whether a link must stay for another
        reason.
        """
        self._now = now = self._now + 1
        out: list[Send | CloseLink] = []
        for peer, link in self.links.items():
            if not (peer in busy or link.is_unanswered or link.is_checking or link.is_releasing):
                link.asked = None
            elif link.asked is None:
                link.asked = now
            elif now - link.asked >= (CHECK_TICKS if link.is_checking else SILENT_TICKS) + link.slack:
                out.append(CloseLink(peer, "timeout"))
            elif now - link.asked == QUIET_TICKS and self.is_ready(peer):
                out.append(Send(peer, Probe(now)))
        staying = [(link.expires, peer) for peer, link in self.links.items() if not link.is_releasing]
        surplus = len(staying) - self._size
        for expires, peer in sorted(staying):
            if surplus <= 0 and expires > now:
                break
            if peer not in busy and not is_held(peer) and self.is_ready(peer):
                surplus -= 1
                self.links[peer].is_releasing = True
                self.links[peer].asked = now
                out.append(Send(peer, Release()))
        return out
