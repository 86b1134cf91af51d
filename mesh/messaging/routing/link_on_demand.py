"""Opens a link to a member when there is a message for it, and keeps it as ``mesh.protocol.link_cache`` decides."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import TypeAlias

from mesh.base.callbacks import Callbacks
from mesh.base.dispatch import Handled
from mesh.base.messages import Release, Retain
from mesh.base.wire import encode
from mesh.protocol.effects import CloseLink, Send
from mesh.protocol.link_cache import TICK_NS, LinkCache
from mesh.transport.base import SECOND, Env, Lane, Timer
from mesh.transport.dialer import Dialer
from mesh.transport.identity import NodeId
from mesh.transport.upkeep import UpkeepCall

PATIENCE_NS = SECOND // 2  # for a dial, before relays are used: it takes 20 ms on a LAN
EXTENSIONS_MAX = 5  # it is waited for so many times more while it makes progress
LATE_NS = SECOND // 20  # or while this node runs so late: relaying would add to its load
AGAIN_NS = 10 * SECOND  # between dials of a member that was not reached; messages do not wait for these
FAILED_MAX = 4096  # such members that are remembered; the oldest is forgotten first

Peers: TypeAlias = Callable[[], Iterable[NodeId]]


class LinkOnDemand:
    """``dial`` starts to connect, or returns False. ``on_ready``: a link that refused messages takes them again.

    ``users`` name the peers with a request or stream under way, ``holders`` others whose links have to stay open.
    """

    def __init__(self, env: Env, dialer: Dialer, dial: Callable[[NodeId], bool]) -> None:
        self._env, self._dialer, self._dial = env, dialer, dial
        self.on_ready = Callbacks[Callable[[NodeId], object]]()
        self.cache = LinkCache(dialer.config.cached_links, dialer.config.cached_idle_s)
        self.users: list[Peers] = []
        self.holders: list[Peers] = []
        self._soon: dict[NodeId, asyncio.Future[None]] = {}
        self._dials: dict[NodeId, Timer] = {}
        self._failed: dict[NodeId, int] = {}  # when each may be dialled again
        self._opened = 0  # links so far
        self._ticking: Timer | None = None
        self._is_closed = False
        self.handles: Handled = {Release: self._on_release, Retain: self._on_retain}

    def __call__(self, peer: NodeId) -> asyncio.Future[None] | None:
        """What to wait for before sending: it ends when the link is ready, or has failed. None: send now."""
        if peer in self.cache.links:
            self._perform(self.cache.check(peer))
            if self.cache.is_ready(peer):
                return None
        elif self._is_closed or peer in self._dialer.links or not (peer in self._dials or self._begin(peer)):
            return None
        if peer not in self._soon:
            self._soon[peer] = asyncio.get_running_loop().create_future()
        return self._soon[peer]

    # -- dialling ----------------------------------------------------------------------------------------------------

    def _begin(self, peer: NodeId) -> bool:
        """Dial ``peer`` if that is due; whether to wait for it."""
        now, again = self._env.mono(), self._failed.get(peer)
        if (again is not None and again > now) or not self._dial(peer):
            return False
        if again is None:
            self._wait(peer, EXTENSIONS_MAX)
        else:
            self._failed[peer] = now + AGAIN_NS
        return again is None

    def _wait(self, peer: NodeId, extensions: int) -> None:
        due = self._env.mono() + PATIENCE_NS
        self._dials[peer] = self._env.call_at(due, partial(self._on_due, peer, extensions, self._opened, due))

    def _on_due(self, peer: NodeId, extensions: int, opened: int, due: int) -> None:
        stage, is_late = self._dialer.stage(peer), self._env.mono() - due > LATE_NS
        if extensions and (is_late or stage == "handshake" or (stage == "queued" and self._opened > opened)):
            self._wait(peer, extensions - 1)
        else:
            self.unreached(peer)

    def unreached(self, peer: NodeId) -> None:
        """A dial has failed."""
        if peer in self._dials:
            self._note_failure(peer, AGAIN_NS)
            self._settle(peer)

    def _note_failure(self, peer: NodeId, again_ns: int) -> None:
        self._failed[peer] = self._env.mono() + again_ns
        if len(self._failed) > FAILED_MAX:
            del self._failed[next(iter(self._failed))]

    def _settle(self, peer: NodeId) -> None:
        if (timer := self._dials.pop(peer, None)) is not None:
            timer.cancel()
        if (soon := self._soon.pop(peer, None)) is not None and not soon.done():
            soon.set_result(None)

    # -- links -------------------------------------------------------------------------------------------------------

    def linked(self, peer: NodeId) -> None:
        """There is a new link, of either kind."""
        self._opened += 1
        self.forget(peer)

    def forget(self, peer: NodeId) -> None:
        """Earlier dials say nothing about ``peer`` any more."""
        self._failed.pop(peer, None)
        self._settle(peer)

    def add(self, peer: NodeId, *, is_spare: bool = False) -> None:
        """The link to ``peer`` is one on demand from now on."""
        self.cache.add(peer, self._dialer.links[peer].rtt_ns, is_spare=is_spare)
        self._tick_later()

    def remove(self, peer: NodeId) -> None:
        """It has ended, or belongs to the overlay now."""
        if self.cache.links.pop(peer, None) is not None:
            self._settle(peer)
            if peer in self._dialer.links:
                self.on_ready(peer)

    def heard(self, peer: NodeId, *, is_use: bool = False) -> None:
        """Something has arrived from ``peer``."""
        if peer in self.cache.links:
            self.cache.heard(peer, is_use=is_use)
            if peer in self._soon and self.cache.is_ready(peer):
                self._settle(peer)

    def bypassed(self, peer: NodeId) -> None:
        """``peer`` has sent over relays, so it has no link. The answer must not take this end of a dead one."""
        if peer in self.cache.links and self.cache.is_silent(peer):
            self._note_failure(peer, 0)
            self._dialer.links[peer].end("timeout")

    def _on_release(self, peer: NodeId, message: Release) -> None:
        if peer in self.cache.links:
            is_needed = peer in _named(self.users + self.holders) or self._is_sending(peer)
            self._perform(self.cache.on_release(peer, is_needed=is_needed))

    def _on_retain(self, peer: NodeId, message: Retain) -> None:
        if peer in self.cache.links:
            self.cache.on_retain(peer)
            self._settle(peer)
            self.on_ready(peer)

    def _is_sending(self, peer: NodeId) -> bool:
        link = self._dialer.links[peer]
        return bool(link.queued(Lane.DIRECT) or link.queued(Lane.SYNC))

    def _tick_later(self) -> None:
        if self._ticking is None and self.cache.links and not self._is_closed:
            self._ticking = self._env.call_at(self._env.mono() + TICK_NS, UpkeepCall(self._tick))

    def _tick(self) -> None:
        self._ticking, held = None, _named(self.holders)
        self._perform(self.cache.tick(_named(self.users), lambda peer: peer in held or self._is_sending(peer)))
        self._tick_later()

    def _perform(self, effects: Iterable[Send | CloseLink]) -> None:
        for each in effects:
            link = self._dialer.links[each.peer]
            if isinstance(each, Send):
                link.try_send(each.message.lane, encode(each.message))
                continue
            if each.cause == "timeout":
                self._note_failure(each.peer, 0)
            link.close(each.cause)

    def close(self) -> None:
        """End all waits and timers."""
        self._is_closed = True
        self.cache.links.clear()
        if self._ticking is not None:
            self._ticking.cancel()
        for peer in list(self._soon):
            self._settle(peer)


def _named(sources: Iterable[Peers]) -> set[NodeId]:
    return {peer for source in sources for peer in source()}
