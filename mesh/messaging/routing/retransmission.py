"""Gives a relayed pair what a link has: flow control, repair of losses, and notice when the other end has lost a call.

The sender keeps a copy of each message, and asks the receiver which have arrived: first along the known path, then by a
flood, which renews the path in both directions. It repeats a message that stays missing, and the receiver handles the
attempt that comes first. A receiver that has restarted cannot tell, and the message is given up.

While a request is open, each end names it to the other. An end that no longer knows it ends it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import islice
from math import inf
from typing import Protocol, TypeAlias

from msgspec import Struct, field

from mesh.base.dispatch import Handled
from mesh.base.messages import ENTRIES_MAX, Arrivals, ArrivalsAsk, Reply, Request, Send, StreamItem
from mesh.messaging.content.drops import Drops
from mesh.messaging.routing.relay import ATTEMPT, Relay, Repaired
from mesh.protocol.reasons import DropReason
from mesh.transport.base import MILLISECOND, SECOND, Env, Lane, Timer
from mesh.transport.identity import NodeId

TICK_NS = 250 * MILLISECOND  # silence is counted in ticks, so a node that was frozen does not blame the other
CALLS_TICKS = 8  # between questions about open requests, and at most between unanswered ones (2 s)
SUSPECT_TICKS = 16  # without an answer, until the receiver is reported as silent (4 s)
GIVE_UP_TICKS = 128  # and until its messages and requests are given up (32 s)
BYTE_NS = SECOND // 50_000  # that a byte may take before its message counts as late (guess: two hops at 100 kB/s)
SEARCH_TICKS = 4  # that messages wait for a path to be found; then they are flooded
REPEATS_MAX = 10  # of one message; the wait grows with each
WINDOW_BYTES = 3 << 20  # under way to one member at one priority: less than a relay's queue
BYTES_MAX = 16 << 20  # of all copies; from half of it a window holds one message, and beyond it no copy is kept
COPY_EXTRA = WINDOW_BYTES // ENTRIES_MAX  # counted for a copy beside its body, so that one question covers a window

_Key: TypeAlias = tuple[type, int, int]  # kind, number of the call (of a plain message: of its ``Relayed``), item


class Calls(Protocol):
    """The requests that this node waits for, or those that it handles."""

    def is_open(self, peer: NodeId, number: int) -> bool: ...

    def give_up(self, peer: NodeId, number: int) -> None:
        """End it here."""

    def disown(self, peer: NodeId, number: int) -> None:
        """End it at ``peer``."""


class _Copy(Struct):
    message: Repaired
    way: tuple[Lane, bool]  # lane and urgency
    number: int  # of its first ``Relayed``
    expires: bool
    first_ns: int
    sent_ns: int
    progress_ns: int  # when it was last sent, or a message ahead of it arrived
    repeats: int = 0
    has_arrived: bool = False  # a plain message that waits behind a gap there, and so stays in the window


class _Route(Struct):
    timer: Timer
    copies: dict[_Key, _Copy] = field(default_factory=dict)
    under_way: Counter[tuple[Lane, bool]] = field(default_factory=Counter)  # bytes
    awaited: list[int] = field(default_factory=list)
    served: list[int] = field(default_factory=list)
    unasked_bytes: int = 0
    ticks: int = 0
    silent_ticks: int = 0
    search_ticks: int = 0  # that are left


class Retransmission:
    """``on_space``: the window to a member may have space again."""

    awaited: Calls
    served: Calls

    def __init__(self, env: Env, relay: Relay, *, on_space: Callable[[NodeId], None], drop: Drops) -> None:
        self._env, self._relay, self._on_space, self._drop = env, relay, on_space, drop
        self.on_silent: Callable[[NodeId], None] = lambda peer: None
        self._routes: dict[NodeId, _Route] = {}
        self._bytes = 0
        self.handles: Handled = {ArrivalsAsk: self._on_ask, Arrivals: self._on_arrivals}

    def has_space(self, peer: NodeId, lane: Lane, urgent: bool) -> bool:
        """Whether the window takes a message, of any size: so small ones do not overtake a large one."""
        if (route := self._routes.get(peer)) is None:
            return True
        used = route.under_way[lane, urgent]
        return not route.search_ticks and (not used or (used < WINDOW_BYTES and self._bytes < BYTES_MAX // 2))

    def find_path(self, peer: NodeId) -> None:
        """If no path is known, flood a question, and close the windows until its answer shows one."""
        if self._relay.would_flood(peer) and not (route := self._route(peer)).search_ticks:
            route.search_ticks = SEARCH_TICKS
            self._ask(peer, Lane.DIRECT, True)

    def ahead_ms(self, peer: NodeId, lane: Lane, urgent: bool) -> int:
        """How long the messages in the window may take."""
        return route.under_way[lane, urgent] * BYTE_NS // MILLISECOND if (route := self._routes.get(peer)) else 0

    def keep(self, peer: NodeId, message: Repaired, lane: Lane, urgent: bool, number: int, *, expires: bool) -> None:
        """``message`` has left in the ``Relayed`` of that number. One that ``expires`` is not repeated."""
        now, route, size = self._env.mono(), self._route(peer), _size(message)
        if isinstance(message, Request):
            route.awaited.append(message.number)
        item = message.seq if isinstance(message, StreamItem) else 0
        key = type(message), number if isinstance(message, Send) else message.number, item
        if key in route.copies or self._bytes + size > BYTES_MAX:
            return
        route.copies[key] = _Copy(message, (lane, urgent), number, expires, now, now, now)
        self._bytes += size
        route.under_way[lane, urgent] += size
        route.unasked_bytes += size
        if route.unasked_bytes >= WINDOW_BYTES // 4 or not self.has_space(peer, lane, urgent):
            self._ask(peer, lane, urgent)

    def watch(self, peer: NodeId, number: int) -> None:
        """That request of ``peer`` has come over relays."""
        self._route(peer).served.append(number)

    def discard(self, peer: NodeId, kind: type, number: int) -> None:
        """That message needs no repair any more."""
        if self.is_under_way(peer, kind, number):
            self._remove(self._routes[peer], (kind, number, 0))
            self._on_space(peer)

    def is_under_way(self, peer: NodeId, kind: type, number: int, item: int = 0) -> bool:
        """Whether that message was relayed, and is not known to have arrived."""
        return (route := self._routes.get(peer)) is not None and (kind, number, item) in route.copies

    def is_draining(self, since_ns: int) -> bool:
        """Whether a plain message or a reply is under way. Refusals after ``since_ns`` do not count: they never end."""
        return any(
            isinstance(each.message, Send)
            or (isinstance(each.message, Reply) and (each.first_ns <= since_ns or not each.message.error))
            for route in self._routes.values()
            for each in route.copies.values()
        )

    def forget(self, peer: NodeId) -> None:
        """Drop all copies for ``peer``."""
        if (route := self._routes.pop(peer, None)) is not None:
            route.timer.cancel()
            self._bytes -= route.under_way.total()
            for copy in route.copies.values():
                self._count(copy)

    def _count(self, copy: _Copy) -> None:
        """No caller learns that a plain message was given up."""
        if isinstance(copy.message, Send) and not copy.has_arrived:
            self._drop(DropReason.UNCONFIRMED)

    def close(self) -> None:
        for peer in [*self._routes]:
            self.forget(peer)

    def _route(self, peer: NodeId) -> _Route:
        if peer not in self._routes:
            self._routes[peer] = _Route(self._tick_later(peer))
        return self._routes[peer]

    def _remove(self, route: _Route, key: _Key) -> None:
        copy = route.copies.pop(key)
        self._bytes -= _size(copy.message)
        route.under_way[copy.way] -= _size(copy.message)

    # -- asking ------------------------------------------------------------------------------------------------------

    def _tick_later(self, peer: NodeId) -> Timer:
        return self._env.call_at(self._env.mono() + TICK_NS, partial(self._tick, peer))

    def _tick(self, peer: NodeId) -> None:
        route = self._routes[peer]
        route.awaited = [each for each in route.awaited if self.awaited.is_open(peer, each)]
        route.served = [each for each in dict.fromkeys(route.served) if self.served.is_open(peer, each)]
        if route.search_ticks:
            route.search_ticks -= 1
            self._on_space(peer)
        is_used = route.copies or route.awaited or route.served or route.search_ticks
        if not is_used or route.silent_ticks >= GIVE_UP_TICKS:
            self._end(peer, route)
            return
        route.timer, route.ticks = self._tick_later(peer), route.ticks + 1
        oldest, silent = next(iter(route.copies.values()), None), route.silent_ticks
        is_due = oldest is not None and oldest.first_ns <= self._env.mono() - TICK_NS
        if not (silent or is_due or route.ticks >= CALLS_TICKS):
            return
        route.silent_ticks += 1
        heads = {each.way: _size(each.message) * BYTE_NS // TICK_NS for each in reversed(route.copies.values())}
        overdue = silent - min(heads.values(), default=CALLS_TICKS // 2)
        if overdue > 0 and (overdue.bit_count() == 1 or overdue % CALLS_TICKS == 0):
            self._relay.forget_path(peer)
        elif silent:
            return
        self._ask(peer, Lane.DIRECT, True)
        if overdue == SUSPECT_TICKS:
            self.on_silent(peer)

    def _end(self, peer: NodeId, route: _Route) -> None:
        self.forget(peer)
        for copy in route.copies.values():
            self._give_up(peer, copy.message)
        for calls, numbers in (self.awaited, route.awaited), (self.served, route.served):
            for number in numbers:
                calls.give_up(peer, number)
        self._on_space(peer)

    def _give_up(self, peer: NodeId, message: Repaired) -> None:
        if isinstance(message, Request):
            self.awaited.give_up(peer, message.number)
        elif isinstance(message, Reply):
            self._drop(DropReason.ANSWER_LOST)

    def _ask(self, peer: NodeId, lane: Lane, urgent: bool) -> None:
        route, awaited, served = self._routes[peer], list[int](), list[int]()
        if route.ticks >= CALLS_TICKS:
            awaited = [each for each in route.awaited if not self.is_under_way(peer, Request, each)]
            served, route.ticks = route.served, 0
        route.unasked_bytes = 0
        numbers = [each.number for each in islice(route.copies.values(), ENTRIES_MAX)]
        self._relay.send(peer, ArrivalsAsk(numbers, awaited[:ENTRIES_MAX], served[:ENTRIES_MAX]), lane, urgent)

    def _on_ask(self, peer: NodeId, ask: ArrivalsAsk) -> None:
        self._relay.send(peer, self._relay.arrivals(peer, ask.numbers), urgent=True)
        for number in ask.awaited:
            if not self.served.is_open(peer, number) and not self.is_under_way(peer, Reply, number):
                self.served.disown(peer, number)
        for number in ask.served:
            if not self.awaited.is_open(peer, number):
                self.awaited.disown(peer, number)

    def _on_arrivals(self, peer: NodeId, answer: Arrivals) -> None:
        """A missing message may only be slow. It is repeated when all that is ahead of it at its priority has had its
        time, or when a repeat that was sent after it has arrived."""
        if (route := self._routes.get(peer)) is None:
            return
        route.silent_ticks = route.search_ticks = 0
        arrived, missing = {each % ATTEMPT: each // ATTEMPT for each in answer.arrived}, set(answer.missing)
        now, has_progress, lost_before = self._env.mono(), False, -inf
        ahead_bytes, gaps = Counter[tuple[Lane, bool]](), set[tuple[Lane, bool]]()
        for key, copy in [*route.copies.items()]:
            if copy.number in arrived and not copy.has_arrived:
                has_progress = copy.has_arrived = True
                if arrived[copy.number]:
                    lost_before = copy.sent_ns
            if copy.has_arrived:
                if not (isinstance(copy.message, Send) and copy.way in gaps):
                    self._remove(route, key)
                continue
            if isinstance(copy.message, Send):
                gaps.add(copy.way)
            ahead_bytes[copy.way] += _size(copy.message)
            if has_progress:
                copy.progress_ns = now
            if copy.number not in missing:
                continue
            is_forgotten = copy.first_ns < now - answer.memory_ms * MILLISECOND
            is_late = now - copy.progress_ns >= (TICK_NS + ahead_bytes[copy.way] * BYTE_NS) * (copy.repeats + 1)
            if not (is_late or copy.sent_ns < lost_before):
                continue
            if is_forgotten or copy.expires or copy.repeats >= REPEATS_MAX:
                lost_before = now
                self._remove(route, key)
                self._count(copy)
                self._give_up(peer, copy.message)
            elif self._relay.send(
                peer, copy.message, *copy.way, repeat=(copy.number + (copy.repeats + 1) * ATTEMPT, answer.run)
            ):
                copy.repeats, copy.sent_ns, copy.progress_ns = copy.repeats + 1, now, now
        self._on_space(peer)


def _size(message: Repaired) -> int:
    return len(message.body) + COPY_EXTRA
