"""Opens a link to a member when there is a message for it.

In a large mesh the overlay links a node to only a few members, and relaying is slower than a direct link. So a message
waits briefly for a dial, and is relayed only if that fails. ``mesh.protocol.link_cache`` decides when such links close.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial

from gossamer.mesh.base.callbacks import Callbacks
from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.messages import Probe, Release, Retain
from gossamer.mesh.base.wire import encode
from gossamer.mesh.protocol.effects import CloseLink, Send
from gossamer.mesh.protocol.link_cache import TICK_NS, LinkCache
from gossamer.transport.base import SECOND, Env, Lane, Timer
from gossamer.transport.dialing.dialer import Dialer
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import UpkeepCall

DIAL_WAIT_NS = SECOND // 2  # until messages are relayed instead; a dial takes 20 ms on a LAN
EXTENSIONS_MAX = 5  # how often that wait is extended, while the dial makes progress or this node is overloaded
LATE_NS = SECOND // 20  # a timer that is later than this shows overload, which relaying would make worse
REDIAL_NS = 10 * SECOND  # between dials of a member that was not reached; messages do not wait for these
FAILED_MAX = 4096  # such members that are remembered; the oldest is forgotten first

type Peers = Callable[[], Iterable[NodeId]]


class LinkOnDemand:
    """Dials members for messages, and carries out the effects of the link cache."""

    def __init__(self, env: Env, dialer: Dialer, dial: Callable[[NodeId], bool]) -> None:
        self._env = env
        self._dialer = dialer
        self._dial = dial  # starts to connect, or returns False
        self.on_ready = Callbacks[Callable[[NodeId], object]]()  # a link that refused messages accepts them again
        self.cache = LinkCache(dialer.config.cached_links, dialer.config.cached_idle_s)
        self.users: list[Peers] = []  # return the peers with a request or stream in progress
        self.holders: list[Peers] = []  # return other peers whose links must stay open
        self._ready: dict[NodeId, asyncio.Future[None]] = {}  # what the senders to each peer wait for
        self._dials: dict[NodeId, Timer] = {}  # ends the wait for each dial
        self._failed: dict[NodeId, int] = {}  # when each unreached member may be dialed again
        self._opened = 0  # counts new links, which show that the queue of dials is moving
        self._ticking: Timer | None = None
        self._is_closed = False
        self.handles: Handled = {Release: self._on_release, Retain: self._on_retain}

    def __call__(self, peer: NodeId) -> asyncio.Future[None] | None:
        """Return a future that is done when the link to ``peer`` is ready or has failed, or None to send at once."""
        if peer in self.cache.links:
            self._perform(self.cache.check(peer))
            if self.cache.is_ready(peer):
                return None
        elif self._is_closed or peer in self._dialer.links or not (peer in self._dials or self._begin(peer)):
            return None
        if peer not in self._ready:
            self._ready[peer] = asyncio.get_running_loop().create_future()
        return self._ready[peer]

    # -- dialling ----------------------------------------------------------------------------------------------------

    def _begin(self, peer: NodeId) -> bool:
        """Dial ``peer``, unless that failed recently. Return whether messages should wait for the dial."""
        now = self._env.mono()
        retry_at = self._failed.get(peer)
        if retry_at is not None and retry_at > now:
            return False
        if not self._dial(peer):
            return False
        if retry_at is not None:
            self._failed[peer] = now + REDIAL_NS
            return False
        self._wait(peer, EXTENSIONS_MAX)
        return True

    def _wait(self, peer: NodeId, extensions: int) -> None:
        due = self._env.mono() + DIAL_WAIT_NS
        self._dials[peer] = self._env.call_at(due, partial(self._on_due, peer, extensions, self._opened, due))

    def _on_due(self, peer: NodeId, extensions: int, opened: int, due: int) -> None:
        stage = self._dialer.stage(peer)
        is_overloaded = self._env.mono() - due > LATE_NS
        has_progress = stage == "handshake" or (stage == "queued" and self._opened > opened)
        if extensions and (is_overloaded or has_progress):
            self._wait(peer, extensions - 1)
        else:
            self.unreached(peer)

    def unreached(self, peer: NodeId) -> None:
        """Stop waiting for the dial of ``peer``, so that its messages are relayed."""
        if peer in self._dials:
            self._note_failure(peer, REDIAL_NS)
            self._wake_senders(peer)

    def _note_failure(self, peer: NodeId, again_ns: int) -> None:
        self._failed[peer] = self._env.mono() + again_ns
        if len(self._failed) > FAILED_MAX:
            del self._failed[next(iter(self._failed))]

    def _wake_senders(self, peer: NodeId) -> None:
        timer = self._dials.pop(peer, None)
        if timer is not None:
            timer.cancel()
        ready = self._ready.pop(peer, None)
        if ready is not None and not ready.done():
            ready.set_result(None)

    # -- links -------------------------------------------------------------------------------------------------------

    def linked(self, peer: NodeId) -> None:
        """Record a new link to ``peer``, whether it was opened on demand or for the overlay."""
        self._opened += 1
        self.forget(peer)

    def forget(self, peer: NodeId) -> None:
        """Forget that dials of ``peer`` have failed, and wake the senders that wait for it."""
        self._failed.pop(peer, None)
        self._wake_senders(peer)

    def add(self, peer: NodeId, *, is_spare: bool = False) -> None:
        """Let the cache manage a link. One that ``is_spare`` was evicted by the overlay, and closes soon if unused."""
        self.cache.add(peer, self._dialer.links[peer].rtt_ns, is_spare=is_spare)
        self._tick_later()

    def remove(self, peer: NodeId) -> None:
        """Remove the link to ``peer`` from the cache, because it has closed or now belongs to the overlay."""
        if self.cache.links.pop(peer, None) is not None:
            self._wake_senders(peer)
            if peer in self._dialer.links:
                self.on_ready(peer)

    def heard(self, peer: NodeId, *, is_use: bool = False) -> None:
        """Record that a frame has arrived from ``peer``, which shows that the link works."""
        if peer in self.cache.links:
            self.cache.heard(peer, is_use=is_use)
            if peer in self._ready and self.cache.is_ready(peer):
                self._wake_senders(peer)

    def bypassed(self, peer: NodeId) -> None:
        """Close a silent link to a ``peer`` that has sent over relays. It is half-open, and would lose the answer."""
        if peer in self.cache.links and self.cache.is_silent(peer):
            self._note_failure(peer, 0)
            self._dialer.links[peer].end("timeout")

    def _on_release(self, peer: NodeId, message: Release) -> None:
        """Answer a peer that proposes to close its link: close it, or send ``Retain`` if this node still needs it."""
        if peer in self.cache.links:
            is_needed = peer in _peers_of(self.users + self.holders) or self._is_sending(peer)
            # This node's ``Neighbour`` may have crossed the ``Release``. The peer then sends on the link again.
            is_promoting = self._dialer.is_wanted(peer)
            self._perform(self.cache.on_release(peer, is_needed=is_needed or is_promoting))

    def _on_retain(self, peer: NodeId, message: Retain) -> None:
        if peer in self.cache.links:
            self.cache.on_retain(peer)
            self._wake_senders(peer)
            self.on_ready(peer)

    def _is_sending(self, peer: NodeId) -> bool:
        link = self._dialer.links[peer]
        return bool(link.queued(Lane.DIRECT) or link.queued(Lane.SYNC))

    def _tick_later(self) -> None:
        if self._ticking is None and self.cache.links and not self._is_closed:
            self._ticking = self._env.call_at(self._env.mono() + TICK_NS, UpkeepCall(self._tick))

    def _tick(self) -> None:
        self._ticking = None
        held = _peers_of(self.holders)
        self._perform(self.cache.tick(_peers_of(self.users), lambda peer: peer in held or self._is_sending(peer)))
        self._tick_later()

    def _perform(self, effects: Iterable[Send | CloseLink]) -> None:
        for effect in effects:
            link = self._dialer.links[effect.peer]
            if isinstance(effect, Send):
                if isinstance(effect.message, Probe):
                    link.note_probe(effect.message.number)
                link.try_send(effect.message.lane, encode(effect.message))
                continue
            if effect.cause == "timeout":
                self._note_failure(effect.peer, 0)
            link.close(effect.cause)

    def close(self) -> None:
        self._is_closed = True
        self.cache.links.clear()
        if self._ticking is not None:
            self._ticking.cancel()
        for peer in list(self._ready):
            self._wake_senders(peer)


def _peers_of(sources: Iterable[Peers]) -> set[NodeId]:
    return {peer for source in sources for peer in source()}
