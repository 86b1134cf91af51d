"""Carries frames and snapshots to any member: over a link, or else in encrypted fragments over relays.

Relays give no credit and may lose a fragment. So the sender limits its rate, the receiver limits its memory, and the
protocols above ask again for what did not arrive. On a slow path they also ask for what is still on its way, and that
is not sent twice.
"""

from collections.abc import Callable, Mapping
from functools import partial

from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.messages import FRAGMENT_BYTES, Fragment, LinkMessage
from gossamer.mesh.base.wire import encode
from gossamer.mesh.messaging.routing.outgoing import TRACKED_BYTES_MIN, Outgoing
from gossamer.transport.base import MILLISECOND, Env, Lane, Link, Timer
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.identity import NodeId, fingerprint

PERIOD_NS = 20 * MILLISECOND
PERIOD_BYTES = 256 << 10  # relayed to one member in a period: 13 MB/s (guess)
RECEIVED_BYTES_MAX = 16 << 20  # size of frames that wait to be verified; further ones are dropped, and fetched again
LARGE_MAX = 1024  # large frames that are remembered after they were relayed; a forgotten one may be sent twice
BEHIND_MAX = 1024  # likewise, members that have missed a frame
UNFINISHED_MAX = 16  # frames of which fragments are missing; beyond that the oldest is dropped


class Tunnel:
    """Sends frames to members with or without a link, and reassembles those that arrive in fragments."""

    def __init__(
        self, env: Env, out: Outgoing, links: Mapping[NodeId, Link], *,
        deliver: Callable[[NodeId, bytes, Callable[[], None]], None], on_space: Callable[[NodeId], None],
    ) -> None:  # fmt: skip
        self._env = env
        self._out = out
        self._links = links
        self._deliver = deliver  # gets each relayed frame, and a function to call when it is processed
        self._on_space = on_space  # a failed ``send`` to a member without a link is worth repeating
        self._sent: dict[NodeId, int] = {}  # the bytes that were relayed in this period
        self._timer: Timer | None = None  # ends the period
        self._number = 0  # sequence number of the last frame that was fragmented
        self._received = 0  # the bytes that were delivered, and are not processed yet
        # Fragments, by sender and number of the frame.
        self._unfinished: BoundedDict[tuple[NodeId, int], list[bytes]] = BoundedDict(UNFINISHED_MAX)
        # The numbers of large frames that were relayed, by receiver and hash.
        self._large: BoundedDict[tuple[NodeId, bytes], int] = BoundedDict(LARGE_MAX)
        # The members that have missed a push, and were sent no requested frame since.
        self._behind: BoundedDict[NodeId, None] = BoundedDict(BEHIND_MAX)
        self._is_closed = False
        self.handles: Handled = {Fragment: self._on_fragment}

    def post(self, peer: NodeId, message: LinkMessage) -> None:
        """Send a small message, after waiting for a link if one can be had soon. It may be lost."""
        if self._is_closed:
            return
        soon = self._out.link_soon(peer)
        if soon is None:
            self._post(peer, message)
        else:
            soon.add_done_callback(lambda _: self._post(peer, message))

    def _post(self, peer: NodeId, message: LinkMessage) -> None:
        if self._is_closed:
            return
        if message.relayed or peer in self._links:
            self._out.try_send(peer, message)
        else:
            self._relay(peer, message.lane, encode(message))

    def post_frame(self, peer: NodeId, lane: Lane, raw: bytes) -> None:
        """Send a frame, after waiting for a link if one can be had soon. It may be lost."""
        soon = self._out.link_soon(peer)
        if soon is None:
            self.send(peer, lane, raw)
        else:
            soon.add_done_callback(lambda _: self.send(peer, lane, raw))

    def push(self, peer: NodeId, raw: bytes) -> bool:
        """Send a new frame. Returns True only if a link has accepted it, so that it arrives unless the link closes."""
        if peer in self._links:
            return self.send(peer, Lane.BROADCAST, raw)
        # A peer that has missed a frame requests all after it, so those would cross the relays twice.
        is_wasted = peer in self._behind and len(raw) >= TRACKED_BYTES_MIN
        if not is_wasted and not self.send(peer, Lane.BROADCAST, raw):
            self._behind[peer] = None
        return False

    def send(self, peer: NodeId, lane: Lane, raw: bytes) -> bool:
        """Send a frame now. Returns False if there is no space or no route yet."""
        if peer in self._links:
            return self._out.try_send_frame(peer, lane, raw)
        if self._is_closed:
            return False
        if self._timer is None:
            self._timer = self._env.call_at(self._env.mono() + PERIOD_NS, self._next_period)
        if self._sent.setdefault(peer, 0) >= PERIOD_BYTES or self._out.link_soon(peer) is not None:
            return False
        self._sent[peer] += len(raw)
        if lane is Lane.SYNC:
            self._behind.pop(peer, None)
        if len(raw) < TRACKED_BYTES_MIN:
            return self._relay(peer, lane, raw)
        return self._relay_once(peer, lane, raw)

    def _relay_once(self, peer: NodeId, lane: Lane, raw: bytes) -> bool:
        """Relay a frame, unless an earlier copy has neither arrived nor been lost."""
        key = (peer, fingerprint(raw))
        number = self._large.get(key, 0)
        parts = range(len(raw) // FRAGMENT_BYTES + 1)
        if any(self._out.retransmission.is_under_way(peer, Fragment, number, part) for part in parts):
            return True
        is_sent = self._relay(peer, lane, raw)
        if is_sent:
            self._large.set_newest(key, self._number)
        return is_sent

    def _relay(self, peer: NodeId, lane: Lane, raw: bytes) -> bool:
        self._number += 1
        parts = [raw[at : at + FRAGMENT_BYTES] for at in range(0, len(raw), FRAGMENT_BYTES)]
        fragments = (Fragment(self._number, index, len(parts), part) for index, part in enumerate(parts))
        return all(self._out.try_send(peer, fragment, lane) for fragment in fragments)

    def _next_period(self) -> None:
        sent = self._sent
        self._sent = {}
        self._timer = None
        for peer in sent:
            self._on_space(peer)

    def _on_fragment(self, peer: NodeId, fragment: Fragment) -> None:
        parts = self._unfinished.pop((peer, fragment.number), [])
        if fragment.part != len(parts) or self._received >= RECEIVED_BYTES_MAX:
            return
        parts.append(fragment.data)
        if len(parts) >= fragment.parts:
            raw = b"".join(parts)
            self._received += len(raw)
            self._deliver(peer, raw, partial(self._processed, len(raw)))
            return
        self._unfinished[peer, fragment.number] = parts

    def _processed(self, size: int) -> None:
        self._received -= size

    def close(self) -> None:
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
