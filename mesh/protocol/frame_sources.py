"""Chooses the neighbours that announce new frames to this node.

In Plumtree every lazy link carries *ihave*, which in a full mesh of n would be n^2 / 2 for one write. Links are in
order and lose frames only by ending, and an end is seen; what remains is a link that is cut in silence, or a pusher
that died half way. For that one link is enough, the next one in the order of keys, and one more that tells of what that
one writes: everybody is told by somebody, who was told in turn, and a write costs n - 1 payloads and n small messages.
Whoever lacks a link in a full mesh listens to all of them.
"""

from __future__ import annotations

from dataclasses import dataclass

from mesh.base.messages import Digest, Listen
from mesh.protocol.effects import Effect, Send, SetTimer
from mesh.protocol.hyparview import HyParView
from mesh.protocol.logs import Logs
from mesh.transport.base import MILLISECOND, SECOND
from mesh.transport.identity import NodeId

LISTEN = ("tree", "listen")


@dataclass(frozen=True, slots=True, kw_only=True)
class TellersConfig:
    """Settings of which peers announce new frames to this node."""

    # Peers that send announcements, in a mesh too large for a full mesh. Several are needed, since some may be further
    # down the same tree.
    apart: int = 3
    # Seconds after which the next peers take their turn, in such a mesh.
    turn_s: float = 10.0
    # Milliseconds from a change of links or members until the peers are chosen again. This saves messages while a mesh
    # starts.
    settle_ms: int = 300

    def __post_init__(self) -> None:
        if self.apart < 1 or self.turn_s <= 0:
            raise ValueError(f"need apart >= 1 and turn_s > 0, got {self}")


class FrameSources:
    """The links listened to: chosen anew some time after links or members changed, told to begin and to end."""

    __slots__ = ("_config", "_has_lost", "_is_due", "_logs", "_me", "_overlay", "_peers", "_turn")

    def __init__(self, me: NodeId, config: TellersConfig, logs: Logs, overlay: HyParView) -> None:
        self._me, self._config, self._logs, self._overlay = me, config, logs, overlay
        self._peers: dict[NodeId, bytes] = {}  # and of whose writes each tells; empty: of everybody's
        self._turn = 0  # how often they were chosen in turn
        self._is_due = False  # the timer is set
        self._has_lost = False  # a link, since they were chosen

    def changed(self) -> list[Effect]:
        """Links or members did: choose anew, in a moment."""
        if self._is_due:
            return []
        self._is_due = True
        return [SetTimer(LISTEN, self._config.settle_ms * MILLISECOND)]

    def lost(self, peer: NodeId) -> None:
        """The link to ``peer`` ended."""
        self._peers.pop(peer, None)
        self._has_lost = True

    def choose(self) -> list[Effect]:
        """The timer rang."""
        has_lost, self._has_lost, self._is_due = self._has_lost, False, False
        again: list[Effect] = []
        links = self._overlay.links
        if self._overlay.is_short or (has_lost and len(links) == 1):  # it may have what a third wrote before it went
            chosen = dict.fromkeys(links, b"")
        elif self._overlay.is_full_mesh:
            # Of two, one writes what the other hears: nobody is left to tell.
            one, other = self._next_links(2) if len(links) > 1 else (None, None)
            chosen = {one: b"", other: one} if one and other else {}
        else:
            # The members of a site that listened only to each other would hear nothing from outside.
            hubs = filter(self._overlay.may_be_hub, links)
            chosen = dict.fromkeys((*self._next_links(self._config.apart), *hubs), b"")
            self._turn += 1
            again = [SetTimer(LISTEN, int(self._config.turn_s * SECOND))]
        out: list[Effect] = [Send(peer, Listen(False)) for peer in self._peers if peer not in chosen]
        for peer, of in chosen.items():
            if self._peers.get(peer) != of:  # what was told to others before: compare
                out += [Send(peer, Listen(True, of)), Send(peer, Digest(self._logs.digest(), ask=False))]
        self._peers = chosen
        return out + again

    def _next_links(self, count: int) -> list[NodeId]:
        """The next links after this node in the order of keys; above a full mesh each turn goes on from the last."""
        ring = sorted(self._overlay.links)
        after = [each for each in ring if each > self._me] + [each for each in ring if each < self._me]
        if len(after) <= count:
            return after
        first = 0 if self._overlay.is_full_mesh else self._turn * count % len(after)
        return (after + after)[first : first + count]
