"""Decides when a link on demand is probed, released or given up. Such links are outside the overlay's active view.

An idle link costs nothing, so nothing shows that its path was cut. It is probed before it is used again, and while an
answer is outstanding. It is closed only when both ends agree, so that no message is under way: the end that sends
``Release`` sends nothing more until the other has closed the link, or has answered ``Retain``.

Time is counted in ticks. So the time in which this node did not run is no evidence against a peer.
"""

from __future__ import annotations

from collections.abc import Callable, Container

from msgspec import Struct

from mesh.base.messages import Probe, Release, Retain
from mesh.protocol.effects import CloseLink, Send
from mesh.transport.base import MILLISECOND, SECOND
from mesh.transport.identity import NodeId

TICK_NS = 250 * MILLISECOND
FRESH_TICKS = 12  # a link that was silent for longer is probed before use: the overlay notices a cut in this time
CHECK_TICKS = 5  # for the answer to that probe, plus four round trips
QUIET_TICKS = 4  # of silence while an answer is outstanding, before a probe
SILENT_TICKS = 12  # and before the link is given up, plus four round trips


class _Entry(Struct):
    heard: int
    expires: int
    slack: int  # four round trips
    asked: int | None = None  # since when a sign of life is expected
    is_unanswered: bool = False  # nothing was heard since the last message
    is_checking: bool = False
    is_releasing: bool = False


class LinkCache:
    """The links on demand of one node. Above ``size``, those that were unused for longest are released."""

    def __init__(self, size: int, idle_s: float) -> None:
        self._size, self._idle = size, max(2, int(idle_s * SECOND) // TICK_NS)
        self._now = 0
        self.links: dict[NodeId, _Entry] = {}

    def add(self, peer: NodeId, rtt_ns: int, *, is_spare: bool = False) -> None:
        """``is_spare``: the overlay has evicted it, so it is released soon unless it is in use."""
        self.links[peer] = _Entry(self._now, self._now + (1 if is_spare else self._idle), 4 * rtt_ns // TICK_NS)

    def is_ready(self, peer: NodeId) -> bool:
        """Whether a new request may take the link."""
        entry = self.links[peer]
        return not (entry.is_checking or entry.is_releasing)

    def is_silent(self, peer: NodeId) -> bool:
        """Whether the other end may have given the link up."""
        return self._now - self.links[peer].heard >= 2 * QUIET_TICKS

    def check(self, peer: NodeId) -> list[Send]:
        """The link is about to be used."""
        entry = self.links[peer]
        entry.expires = self._now + self._idle
        if entry.asked is not None or entry.is_releasing or self._now - entry.heard <= FRESH_TICKS:
            return []
        entry.asked, entry.is_checking = self._now, True
        return [Send(peer, Probe(0))]

    def try_use(self, peer: NodeId, *, is_answer: bool) -> bool:
        """Whether a message may be sent now."""
        entry = self.links[peer]
        entry.expires = self._now + self._idle
        if not is_answer:
            entry.asked, entry.is_unanswered = self._now if entry.asked is None else entry.asked, True
        return not entry.is_releasing

    def heard(self, peer: NodeId, *, is_use: bool = False) -> None:
        """Something has arrived."""
        entry = self.links[peer]
        entry.heard, entry.is_checking, entry.is_unanswered = self._now, False, False
        entry.asked = self._now if entry.is_releasing else None
        if is_use:
            entry.expires = self._now + self._idle

    def on_release(self, peer: NodeId, *, is_needed: bool) -> list[Send | CloseLink]:
        if is_needed:
            return [Send(peer, Retain())]
        self.links[peer].is_releasing = True
        return [CloseLink(peer, "evicted")]

    def on_retain(self, peer: NodeId) -> None:
        self.links[peer].is_releasing = False
        self.heard(peer, is_use=True)

    def tick(self, busy: Container[NodeId], is_held: Callable[[NodeId], bool]) -> list[Send | CloseLink]:
        """``busy``: peers with a request or stream under way. ``is_held``: whether another link has to stay."""
        self._now = now = self._now + 1
        out: list[Send | CloseLink] = []
        for peer, entry in self.links.items():
            if not (peer in busy or entry.is_unanswered or entry.is_checking or entry.is_releasing):
                entry.asked = None
            elif entry.asked is None:
                entry.asked = now
            elif now - entry.asked >= (CHECK_TICKS if entry.is_checking else SILENT_TICKS) + entry.slack:
                out.append(CloseLink(peer, "timeout"))
            elif now - entry.asked == QUIET_TICKS and self.is_ready(peer):
                out.append(Send(peer, Probe(0)))
        staying = [(entry.expires, peer) for peer, entry in self.links.items() if not entry.is_releasing]
        surplus = len(staying) - self._size
        for expires, peer in sorted(staying):
            if surplus <= 0 and expires > now:
                break
            if peer not in busy and not is_held(peer) and self.is_ready(peer):
                surplus -= 1
                self.links[peer].is_releasing, self.links[peer].asked = True, now
                out.append(Send(peer, Release()))
        return out
