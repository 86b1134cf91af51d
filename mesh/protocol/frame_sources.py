"""Chooses the neighbours that announce new frames to this node.

In Plumtree every lazy link carries ihave. In a full mesh of n nodes, that would be n^2 / 2 messages for one write.
But a link loses frames only when it ends, which both ends notice. So ihaves are needed only if a link fails silently,
or if the origin crashes after pushing to some of its peers.

For that, one announcer is enough: the next peer in the order of keys. It cannot cover the failure of its own link, so a
second one announces the frames that the first one writes.

The announcers form a ring, so each frame reaches all nodes, and a write costs n - 1 frames and n ihaves. A node that
lacks a link of the full mesh listens to all its peers.

In a mesh that is too large to be fully linked, a few peers announce at a time, and they take turns.
"""

from dataclasses import dataclass

from gossamer.mesh.base.messages import Digest, Listen
from gossamer.mesh.protocol.effects import Effect, Send, SetTimer
from gossamer.mesh.protocol.hyparview import HyParView
from gossamer.mesh.protocol.logs import Logs
from gossamer.transport.base import MILLISECOND, SECOND
from gossamer.transport.identity import NodeId

LISTEN = ("tree", "listen")  # the timer after which the announcers are chosen again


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
            raise ValueError(f"apart must be at least 1 and turn_s positive, got {self}")


class FrameSources:
    """The peers that send ihaves to this node. They are chosen again shortly after links or members change."""

    __slots__ = ("_config", "_has_lost", "_is_due", "_logs", "_me", "_overlay", "_peers", "_turn")

    def __init__(self, me: NodeId, config: TellersConfig, logs: Logs, overlay: HyParView) -> None:
        self._me = me
        self._config = config
        self._logs = logs
        self._overlay = overlay
        self._peers: dict[NodeId, bytes] = {}  # the author that each one announces; empty for all authors
        self._turn = 0  # counts the rotations in a large mesh
        self._is_due = False  # whether the timer is set because of a change
        self._has_lost = False  # whether a link has closed since the last choice

    def changed(self) -> list[Effect]:
        """Schedule a new choice, because links or members have changed."""
        if self._is_due:
            return []
        self._is_due = True
        return [SetTimer(LISTEN, self._config.settle_ms * MILLISECOND)]

    def lost(self, peer: NodeId) -> None:
        self._peers.pop(peer, None)
        self._has_lost = True

    def choose(self) -> list[Effect]:
        """Choose the announcers, and notify the peers whose role changes."""
        has_lost = self._has_lost
        self._has_lost = False
        self._is_due = False
        again: list[Effect] = []
        links = self._overlay.links
        # The last remaining peer may have frames that the lost one did not push to this node.
        if self._overlay.is_short or (has_lost and len(links) == 1):
            chosen = dict.fromkeys(links, b"")
        elif self._overlay.is_full_mesh:
            chosen = {}
            if len(links) > 1:  # a single peer pushes all that it writes, and has nothing else to announce
                first, second = self._next_links(2)
                chosen = {first: b"", second: first}
        else:
            # A hub may be the only link out of a site behind NAT (see ``hyparview.py``). If the members of the site
            # listened only to each other, they would get no announcements from outside.
            hubs = filter(self._overlay.may_be_hub, links)
            chosen = dict.fromkeys((*self._next_links(self._config.apart), *hubs), b"")
            self._turn += 1
            again = [SetTimer(LISTEN, int(self._config.turn_s * SECOND))]
        out: list[Effect] = [Send(peer, Listen(False)) for peer in self._peers if peer not in chosen]
        for peer, author in chosen.items():
            if self._peers.get(peer) != author:
                # The digest finds the frames that this peer received before it became an announcer.
                out += [Send(peer, Listen(True, author)), Send(peer, Digest(self._logs.digest(), ask=False))]
        self._peers = chosen
        return out + again

    def _next_links(self, count: int) -> list[NodeId]:
        """Return the peers that follow this node in the order of keys. In a large mesh they rotate with each turn."""
        ring = sorted(self._overlay.links)
        after = [peer for peer in ring if peer > self._me] + [peer for peer in ring if peer < self._me]
        if len(after) <= count:
            return after
        first = 0 if self._overlay.is_full_mesh else self._turn * count % len(after)
        return (after + after)[first : first + count]
