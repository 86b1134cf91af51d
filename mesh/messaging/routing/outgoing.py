"""Routes an outgoing message: over the link to its receiver, through other members, or to this node itself.

Each message is delivered at most once. What has to arrive is repeated by the component that sent it.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import product

from gossamer.mesh.base.dispatch import Handler
from gossamer.mesh.base.errors import Closed, NotReached
from gossamer.mesh.base.messages import (
    Abandon,
    Arrivals,
    ArrivalsAsk,
    Fragment,
    LinkMessage,
    Reply,
    Request,
    Send,
    StreamItem,
)
from gossamer.mesh.base.wire import decode, encode
from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.messaging.routing.expiry import ExpiryQueue
from gossamer.mesh.messaging.routing.link_losses import LinkLosses
from gossamer.mesh.messaging.routing.link_on_demand import LinkOnDemand
from gossamer.mesh.messaging.routing.loopback import Loopback
from gossamer.mesh.messaging.routing.ordering import Numbering
from gossamer.mesh.messaging.routing.relay import Relay, Repaired, Tracked
from gossamer.mesh.messaging.routing.retransmission import Retransmission
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.base import SECOND, Env, Lane
from gossamer.transport.dialing.dialer import Dialer
from gossamer.transport.frame import is_signed_frame
from gossamer.transport.identity import Identity, Mesh, NodeId
from gossamer.transport.link import EstablishedLink
from gossamer.transport.tasks import resolve_if_pending

TAKEN_OVER_MAX = 256  # frames of a closed link that are relayed instead; encrypting them takes 20 ms
FLOODED_BYTES_MAX = 16 << 10  # a larger body waits for a path: on all links at once it would hold up the probes (guess)
TRACKED_BYTES_MIN = (
    20 << 10
)  # a smaller fragment crosses a slow hub in about the time after which it is requested again
SOON_MAX = 4096  # messages of ``send_soon`` that wait for one peer; a stream or durable message needs only a few


class Outgoing:
    """Sends the link messages of all components of one node.

    ``neighbours`` are the links of the overlay. ``dial`` asks for a link to a member, and returns False if none is
    possible. ``deliver`` receives the messages that arrived without a link. ``on_space`` is called when all lanes to a
    peer, or to this node itself, have space again. ``on_silent`` is called when a member stops answering over relays.
    """

    def __init__(
        self, env: Env, identity: Identity, mesh: Mesh, *, dialer: Dialer, neighbours: Mapping[NodeId, EstablishedLink],
        is_present: Callable[[NodeId], bool], dial: Callable[[NodeId], bool],
        deliver: Handler, on_space: Callable[[NodeId], None], drop: Drops, run: int,
        incarnation_of: Callable[[NodeId], int], on_silent: Callable[[NodeId], None], name_of: Callable[[NodeId], str],
    ) -> None:  # fmt: skip
        self.me = identity.id
        self._links = dialer.links
        self.link_soon = LinkOnDemand(env, dialer, dial)
        self.link_soon.on_ready.add(on_space)
        self._cache = self.link_soon.cache
        self.losses = LinkLosses(self._links, drop, name_of)
        self._expiry = ExpiryQueue(env, self._links, drop, self.losses.on_withdrawn)
        self.loopback = Loopback(env, deliver=partial(deliver, self.me), writable=partial(on_space, self.me))
        self.relay = Relay(
            env, identity, mesh, links=neighbours, is_member=is_present, deliver=self._on_opened, expiry=self._expiry,
            drop=drop, run=run, incarnation_of=incarnation_of, on_sent=self._on_relayed,
        )  # fmt: skip
        self._deliver = deliver
        self._drop = drop
        self._numbering = Numbering(env)
        self.retransmission = Retransmission(env, self.relay, on_space=self._wake, on_silent=on_silent, drop=drop)
        self._waiting: dict[tuple[NodeId, Lane], dict[asyncio.Future[None], None]] = {}  # for space, in order
        self._soon: dict[NodeId, deque[LinkMessage]] = {}  # of ``send_soon``; they go before the senders that wait
        self._is_closed = False
        self.is_draining = False  # the program can no longer use the node, but replies still leave

    def is_near(self, peer: NodeId) -> bool:
        """Whether ``peer`` needs no relays: it is linked, or this node."""
        return peer in self._links or peer == self.me

    def _has_way(self, peer: NodeId) -> bool:
        return self.is_near(peer) or self.relay.has_way(peer)

    # -- sending -----------------------------------------------------------------------------------------------------

    def try_send(
        self, peer: NodeId, message: LinkMessage, lane: Lane | None = None, urgent: bool = False, ttl_ns: int = 0
    ) -> bool:  # fmt: skip
        """Queue ``message`` without waiting. Returns False if there is no space, or no route to ``peer``.

        ``lane`` defaults to that of the message's class. An ``urgent`` message overtakes the others in its lane. A
        message that is still queued after ``ttl_ns`` is dropped, unless that is 0.
        """
        lane = message.lane if lane is None else lane
        if message.__class__ is Send:
            way = (peer, lane, urgent)
            is_relayed = not self.is_near(peer)
            # Numbering continues for a while on a new link, whose messages could overtake the relayed ones.
            if is_relayed or way in self._numbering.series:
                queue = partial(self._queue, peer, lane, urgent, ttl_ns)
                ahead_ms = self.retransmission.ahead_ms(*way)
                return self._numbering.send(way, message, queue, is_relayed=is_relayed, ahead_ms=ahead_ms)
        return self._queue(peer, lane, urgent, ttl_ns, message)

    def _queue(self, peer: NodeId, lane: Lane, urgent: bool, ttl_ns: int, message: LinkMessage) -> bool:
        if (link := self._links.get(peer)) is not None:
            if peer in self._cache.links and not self._cache.try_use(peer, is_answer=message.__class__ is Reply):
                return False
            is_queued = link.try_send(lane, self._expiry.frame(encode(message), ttl_ns), urgent)
            if is_queued and isinstance(message, Send):
                self.losses.sent[peer, lane] += 1
            return is_queued
        if peer == self.me:
            return self.loopback.try_send(message)
        return self.relay.send(peer, message, lane, urgent, ttl_ns)

    def try_send_frame(self, peer: NodeId, lane: Lane, raw: bytes) -> bool:
        """Queue a frame on the existing link to ``peer``. Returns False if the link is full or is being released."""
        is_open = peer not in self._cache.links or self._cache.try_use(peer, is_answer=False)
        return is_open and self._links[peer].try_send(lane, raw)

    def _on_opened(self, sender: NodeId, message: LinkMessage) -> None:
        """Deliver a relayed message that was decrypted for this node."""
        if not isinstance(message, ArrivalsAsk | Arrivals):  # these are relayed even where there is a link
            self.link_soon.bypassed(sender)
        self._deliver(sender, message)
        if isinstance(message, Request) and not self._is_closed:
            self.retransmission.watch(sender, message.number)

    def _on_relayed(self, peer: NodeId, message: Tracked, lane: Lane, urgent: bool, number: int, ttl_ns: int) -> None:
        is_heartbeat = isinstance(message, StreamItem) and not message.seq
        if self._is_closed or is_heartbeat:
            return
        if not isinstance(message, Fragment):
            self.retransmission.keep(peer, message, lane, urgent, number, expires=bool(ttl_ns))
        elif len(message.data) >= TRACKED_BYTES_MIN and self.retransmission.has_space(peer, lane, urgent):
            # It is never repeated. The tunnel only has to know whether it is still on its way.
            self.retransmission.keep(peer, message, lane, urgent, number, expires=True)

    def soon_fill(self) -> tuple[int, int]:
        """The most messages of ``send_soon`` that wait for one peer, and their limit."""
        return max(map(len, self._soon.values()), default=0), SOON_MAX

    def send_soon(self, peer: NodeId, message: LinkMessage) -> bool:
        """Send a small message, such as an acknowledgement, now or as soon as there is space. The caller does not wait.

        Returns False if there is no route to ``peer``, or if ``SOON_MAX`` messages already wait for it.
        """
        waiting = self._soon.get(peer)
        if waiting is None:
            if self.try_send(peer, message, Lane.DIRECT):
                return True
            if not self._has_way(peer):
                return False
            waiting = self._soon[peer] = deque()
        if len(waiting) >= SOON_MAX:
            return False
        waiting.append(message)
        return True

    async def send(
        self, peer: NodeId, message: LinkMessage, lane: Lane = Lane.DIRECT, urgent: bool = False,
        until: float | None = None,
    ) -> None:  # fmt: skip
        """Wait for space on the way to ``peer``, then queue ``message``; it expires at ``until``, in event loop time.
        Raises ``NotReached``, and ``Closed`` when the node stops meanwhile: nothing was sent."""
        is_large = isinstance(message, Repaired) and len(message.body) > FLOODED_BYTES_MAX
        if is_large and not self.is_near(peer) and not self._is_closed:
            self.retransmission.find_path(peer)
        while not self._is_closed:
            has_space = self.is_near(peer) or self.retransmission.has_space(peer, lane, urgent)
            ttl_ns = 0 if until is None else max(1, int((until - asyncio.get_running_loop().time()) * SECOND))
            if has_space and self.try_send(peer, message, lane, urgent, ttl_ns):
                return
            if not self._has_way(peer):
                raise NotReached(peer, "there is no connection to it now")
            await self._wait_for_space(peer, lane)
        raise Closed(f"a message to {peer.short}")

    async def send_linked(
        self, peer: NodeId, message: LinkMessage, lane: Lane = Lane.DIRECT, urgent: bool = False,
        until: float | None = None,
    ) -> None:  # fmt: skip
        """Wait for a link to ``peer`` if one can be had soon, then ``send``."""
        if (soon := self.link_soon(peer)) is not None:
            await asyncio.shield(soon)
            if (soon := self.link_soon(peer)) is not None:  # the link that it had has ended
                await asyncio.shield(soon)
        await self.send(peer, message, lane, urgent, until)

    async def _wait_for_space(self, peer: NodeId, lane: Lane) -> None:
        space: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiting = self._waiting.setdefault((peer, lane), {})
        waiting[space] = None
        try:
            await space
        finally:
            waiting.pop(space, None)  # a cancelled sender must not use memory for as long as the lane stays full
            if not waiting and self._waiting.get((peer, lane)) is waiting:
                del self._waiting[peer, lane]

    # -- links -------------------------------------------------------------------------------------------------------

    def linked(self, peer: NodeId) -> None:
        """Wake the senders that wait for ``peer``, because it has a new link."""
        self.link_soon.linked(peer)
        self._wake(peer)

    def writable(self, peer: NodeId, lane: Lane) -> None:
        """Wake the senders that wait for this lane, and those of relayed messages, which may use it as a first hop."""
        self._retry(peer, lane)
        for other in dict.fromkeys([*self._soon, *(receiver for receiver, _ in self._waiting)]):
            if not self.is_near(other):
                self._retry(other, lane)

    def _wake(self, peer: NodeId) -> None:
        for lane in Lane:
            self._retry(peer, lane)

    def _retry(self, peer: NodeId, lane: Lane) -> None:
        if peer in self._soon and not self._has_way(peer):
            del self._soon[peer]
        while lane is Lane.DIRECT and (soon := self._soon.get(peer)):
            if not self.try_send(peer, soon[0], Lane.DIRECT):
                return
            soon.popleft()
            if not soon:
                del self._soon[peer]
        for space in self._waiting.pop((peer, lane), {}):
            resolve_if_pending(space)

    def take_over(self, peer: NodeId, lane: Lane, frames: Sequence[bytes], *, was_evicted: bool) -> None:
        """Relay or drop the ``frames`` that were still queued in ``lane`` when the link to ``peer`` closed.

        ``was_evicted`` means that the link was evicted, so ``peer`` still runs. Requests, replies,
        cancellations and plain messages are then relayed, in order. They were never sent, so this causes no duplicates.
        Durable messages and streams notice the loss themselves. Plain messages that cannot be sent are counted as
        dropped.
        """
        for at, raw in enumerate(frames):
            if is_signed_frame(raw):
                continue  # a member that lacks it fetches it
            message = decode(peer, raw)
            if isinstance(message, Send):
                self.losses.sent[peer, lane] -= 1
            may_relay = was_evicted and at < TAKEN_OVER_MAX and isinstance(message, (Send, Request, Reply, Abandon))
            is_sent = may_relay and self.try_send(peer, message, lane, ttl_ns=self._expiry.left_ns(raw))
            if not is_sent and isinstance(message, Send):
                self._drop(DropReason.LINK_ENDED)

    def gone(self, peer: NodeId) -> None:
        """Forget what was relayed to ``peer``, which is down or has left. After a restart it would know none of it."""
        if not self.is_near(peer):
            self.retransmission.forget(peer)
            self._wake(peer)
        for way in product((peer,), Lane, (False, True)):
            self._numbering.series.pop(way, None)

    def lost(self, peer: NodeId) -> None:
        """Wake the senders that wait for the closed link to ``peer``, so that they try another route."""
        self._soon.pop(peer, None)  # they concern calls on that link
        for lane in Lane:
            self.writable(peer, lane)

    def stop(self) -> None:
        """Send nothing more. The senders that wait get ``Closed``."""
        self._is_closed = True
        self.is_draining = False
        self._soon.clear()
        for peer, lane in list(self._waiting):
            self._retry(peer, lane)
        self.link_soon.close()
        self.retransmission.close()

    def close(self) -> None:
        """Cancel the timers of messages with a time to live."""
        self._expiry.close()
