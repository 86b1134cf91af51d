"""Notices that a request or a reply was lost among relays, and sends it again.

The sender asks the receiver which messages have arrived: first along the known path, then by a flood, which renews the
path in both directions. The receiver refuses from then on those that it has reported missing. So a message that is sent
again is still handled at most once. A receiver that has restarted cannot tell, and the message is given up.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from mesh.base.dispatch import Handled
from mesh.base.messages import ENTRIES_MAX, Arrivals, ArrivalsAsk, Reply, Request
from mesh.messaging.routing.relay import Relay
from mesh.transport.base import MILLISECOND, Env, Lane, Timer
from mesh.transport.identity import NodeId

WAIT_NS = 250 * MILLISECOND  # before the first question; it doubles with each that brings no progress
SUSPECT_AFTER = 4  # such questions (4 s), until the receiver is reported as silent
GIVE_UP_AFTER = 7  # and until its messages are given up (32 s)
BYTES_MAX = 16 << 20  # of all copies; further messages are relayed without one, and a loss ends in the caller's timeout
COPY_EXTRA = 256  # bytes that a copy takes beside its body


@dataclass(slots=True)
class _Copy:
    message: Request | Reply
    lane: Lane
    urgent: bool
    number: int  # of its ``Relayed``
    sent_ns: int
    first_ns: int


@dataclass(slots=True)
class _Route:
    timer: Timer
    copies: dict[tuple[type, int], _Copy] = field(default_factory=dict)
    tries: int = 0
    is_answered: bool = True


class Retransmission:
    """Copies of what was relayed. ``resend`` takes the best way there is now, and ``on_lost`` gets what is given up."""

    def __init__(self, env: Env, relay: Relay, resend: Callable[[NodeId, Request | Reply, Lane, bool], bool]) -> None:
        self._env, self._relay, self._resend = env, relay, resend
        self.on_lost: Callable[[NodeId, Request | Reply], None] = lambda peer, message: None
        self.on_silent: Callable[[NodeId], None] = lambda peer: None
        self._routes: dict[NodeId, _Route] = {}
        self._bytes = 0
        self.handles: Handled = {ArrivalsAsk: self._on_ask, Arrivals: self._on_arrivals}

    def keep(self, peer: NodeId, message: Request | Reply, lane: Lane, urgent: bool, number: int) -> None:
        """``message`` has left in the ``Relayed`` of that number."""
        now, route = self._env.mono(), self._routes.get(peer)
        earlier = route.copies.get((type(message), message.number)) if route else None
        self.discard(peer, type(message), message.number)
        if self._bytes + _size(message) > BYTES_MAX:
            return
        if peer not in self._routes:
            self._routes[peer] = _Route(self._ask_later(peer, 0))
        self._bytes += _size(message)
        copy = _Copy(message, lane, urgent, number, now, earlier.first_ns if earlier else now)
        self._routes[peer].copies[type(message), message.number] = copy

    def discard(self, peer: NodeId, kind: type, number: int) -> None:
        """That request or reply needs no repair any more."""
        if (route := self._routes.get(peer)) and (copy := route.copies.pop((kind, number), None)):
            self._bytes -= _size(copy.message)

    def has_replies(self, before_ns: int) -> bool:
        """Whether a reply that was first sent by then is not known to have arrived."""
        copies = (each for route in self._routes.values() for each in route.copies.values())
        return any(isinstance(each.message, Reply) and each.first_ns <= before_ns for each in copies)

    def forget(self, peer: NodeId) -> None:
        """Drop all copies for ``peer``."""
        if (route := self._routes.pop(peer, None)) is not None:
            route.timer.cancel()
            self._bytes -= sum(_size(each.message) for each in route.copies.values())

    def close(self) -> None:
        for peer in [*self._routes]:
            self.forget(peer)

    def _ask_later(self, peer: NodeId, tries: int) -> Timer:
        return self._env.call_at(self._env.mono() + (WAIT_NS << max(0, tries - 1)), partial(self._ask, peer))

    def _ask(self, peer: NodeId) -> None:
        route, before = self._routes[peer], self._env.mono() - WAIT_NS
        if not route.copies or route.tries >= GIVE_UP_AFTER:
            self.forget(peer)
            for each in route.copies.values():
                self.on_lost(peer, each.message)
            return
        is_silent = route.tries == SUSPECT_AFTER and not route.is_answered
        if due := [each for each in islice(route.copies.values(), ENTRIES_MAX) if each.sent_ns <= before]:
            if not route.is_answered:
                self._relay.forget_path(peer)
            lane = max(each.lane for each in due)  # so that it does not overtake them
            self._relay.send(peer, ArrivalsAsk([each.number for each in due]), lane)
            route.tries, route.is_answered = route.tries + 1, False
        else:
            route.tries = 0
        route.timer = self._ask_later(peer, route.tries)
        if is_silent:
            self.on_silent(peer)

    def _on_ask(self, peer: NodeId, ask: ArrivalsAsk) -> None:
        arrived, missing = self._relay.fence(peer, ask.numbers)
        self._relay.send(peer, Arrivals(arrived, missing, self._relay.memory_ns // MILLISECOND), urgent=True)

    def _on_arrivals(self, peer: NodeId, answer: Arrivals) -> None:
        if (route := self._routes.get(peer)) is None:
            return
        route.is_answered = True
        arrived, missing = set(answer.arrived), set(answer.missing)
        remembers_from = self._env.mono() - answer.memory_ms * MILLISECOND
        for key, copy in [*route.copies.items()]:
            if copy.number in arrived:
                route.tries = 0
            elif copy.number not in missing:
                continue
            elif copy.sent_ns < remembers_from:
                self.on_lost(peer, copy.message)
            elif not self._resend(peer, copy.message, copy.lane, copy.urgent):
                continue  # no space: the next answer names it again
            if route.copies.get(key) is copy:
                self.discard(peer, *key)


def _size(message: Request | Reply) -> int:
    return len(message.body) + COPY_EXTRA
