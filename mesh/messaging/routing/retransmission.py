"""Adds flow control, retransmission and the detection of lost requests to the messages that travel over relays.

The sender keeps a copy of each message, and asks the receiver which have arrived: first along the known path, then by a
flood, which renews the path in both directions. It repeats a message that stays missing, and the receiver handles the
attempt that arrives first. A receiver that has restarted does not know what it has handled, so the message is given up.

While a request is open, each end lists it in its polls. If the other end no longer knows it, the request is ended.

A poll is an ``ArrivalsAsk``. A plain message is a ``Send``, which gets no reply. The window limits the
unconfirmed bytes for each receiver and priority. A priority, or ``way``, is a lane together with the flag ``urgent``.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import islice
from math import inf
from typing import Protocol, TypeAlias

from msgspec import Struct, field

from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.messages import ENTRIES_MAX, Arrivals, ArrivalsAsk, Fragment, Reply, Request, Send, StreamItem
from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.messaging.routing.relay import ATTEMPT, Relay, Tracked
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.base import MILLISECOND, SECOND, Env, Lane, Timer
from gossamer.transport.identity import NodeId

TICK_NS = 250 * MILLISECOND  # silence is counted in ticks, so a node that was frozen does not blame the other
CALLS_TICKS = 8  # between polls about open requests, and at most between unanswered ones (2 s)
SUSPECT_TICKS = 16  # without an answer, until the receiver is reported as silent (4 s)
GIVE_UP_TICKS = 128  # without an answer, until its messages and requests are given up (32 s)
BYTE_NS = SECOND // 50_000  # the time per byte after which a message is late (guess: two hops at 100 kB/s)
CONGESTED_TICKS = 4  # a poll that takes this long has waited behind other data (1 s)
QUEUED_POLLS = 4  # polls overtake queued messages, so a message may take as long as this many polls (guess)
SEARCH_TICKS = 4  # how long messages wait for a path to be found, before they are flooded
REPEATS_MAX = 10  # per message; the wait grows with each
WINDOW_BYTES = 3 << 20  # in flight to one member at one priority, which is less than a relay's queue holds
BYTES_MAX = 16 << 20  # size of all copies; from half of it a window holds one message, and beyond it no copy is kept
COPY_EXTRA = WINDOW_BYTES // ENTRIES_MAX  # counted for a copy beside its body, so that one poll covers a window

# Identifies a copy by its kind, the number of its call, and its position in a stream. A plain message belongs to no
# call, and uses the number of its ``Relayed``.
_Key: TypeAlias = tuple[type, int, int]


class OpenRequests(Protocol):
    """The requests that this node waits for, or those that it handles."""

    def is_open(self, peer: NodeId, number: int) -> bool: ...

    def give_up(self, peer: NodeId, number: int) -> None:
        """End the request on this node."""

    def disown(self, peer: NodeId, number: int) -> None:
        """Notify ``peer`` that this node does not know the request, which ends it there."""


class _Unconfirmed(Struct):
    """The copy of a relayed message, which is kept until the receiver confirms it."""

    message: Tracked
    way: tuple[Lane, bool]  # lane and urgency
    number: int  # of its first ``Relayed``
    expires: bool
    first_ns: int  # when it was first sent
    sent_ns: int  # when it was last sent
    progress_ns: int  # when it was last sent, or a message ahead of it arrived
    repeats: int = 0
    # The receiver has it. A plain message still stays in the window while an earlier one is missing, since the receiver
    # buffers it until then (``ordering.py``).
    has_arrived: bool = False


class _Route(Struct):
    """The state of relaying to one member. It exists only while there is something to ask about."""

    timer: Timer  # for the next tick
    copies: dict[_Key, _Unconfirmed] = field(default_factory=dict)  # the oldest first
    under_way: Counter[tuple[Lane, bool]] = field(default_factory=Counter)  # their bytes, by lane and urgency
    awaited: list[int] = field(default_factory=list)  # this node's requests to the member
    served: list[int] = field(default_factory=list)  # the member's requests to this node
    unasked_bytes: int = 0  # sent since the last poll
    ticks: int = 0  # since the last poll that listed the open requests
    silent_ticks: int = 0  # since the first unanswered poll
    answer_ticks: int = 0  # the whole ticks that the last answer to a poll took
    search_ticks: int = 0  # left until the search for a path is given up


class Retransmission:
    """Tracks the relayed messages and requests for each member, and answers the members' polls about theirs."""

    # The requests that this node waits for, and those that it handles. Their owners send through this object, so
    # ``mesh/core/delivery.py`` sets these two after it has created them.
    awaited: OpenRequests
    served: OpenRequests

    def __init__(
        self,
        env: Env,
        relay: Relay,
        *,
        on_space: Callable[[NodeId], None],
        on_silent: Callable[[NodeId], None],
        drop: Drops,
    ) -> None:
        self._env = env
        self._relay = relay
        self._on_space = on_space  # the window to a member may have space again
        self._drop = drop
        self._on_silent = on_silent  # a member has stopped answering
        self._routes: dict[NodeId, _Route] = {}
        self._bytes = 0  # total size of all copies
        self.handles: Handled = {ArrivalsAsk: self._on_ask, Arrivals: self._on_arrivals}

    def has_space(self, peer: NodeId, lane: Lane, urgent: bool) -> bool:
        """Whether the window accepts a message. Its size is ignored, so that small ones cannot overtake a large one."""
        route = self._routes.get(peer)
        if route is None:
            return True
        if route.search_ticks:
            return False
        used = route.under_way[lane, urgent]
        return not used or (used < WINDOW_BYTES and self._bytes < BYTES_MAX // 2)

    def is_congested(self, peer: NodeId) -> bool:
        """Whether polls of ``peer`` are slow. They are not if only its handlers or its disk are."""
        route = self._routes.get(peer)
        return route is not None and max(route.silent_ticks, route.answer_ticks) >= CONGESTED_TICKS

    def find_path(self, peer: NodeId) -> None:
        """If no path is known, flood a poll, and close the windows until its answer shows one."""
        if not self._relay.would_flood(peer):
            return
        route = self._route(peer)
        if not route.search_ticks:
            route.search_ticks = SEARCH_TICKS
            self._ask(peer, Lane.DIRECT, True)

    def ahead_ms(self, peer: NodeId, lane: Lane, urgent: bool) -> int:
        """Return how long the messages in the window may take to arrive."""
        route = self._routes.get(peer)
        if route is None:
            return 0
        return route.under_way[lane, urgent] * BYTE_NS // MILLISECOND

    def keep(self, peer: NodeId, message: Tracked, lane: Lane, urgent: bool, number: int, *, expires: bool) -> None:
        """Keep a copy of ``message``, which was relayed under ``number``. One that ``expires`` is never repeated."""
        now = self._env.mono()
        route = self._route(peer)
        size = _size(message)
        if isinstance(message, Request):
            route.awaited.append(message.number)
        item = message.seq if isinstance(message, StreamItem) else 0
        if isinstance(message, Fragment):
            item = message.part
        call = number if isinstance(message, Send) else message.number
        key = (type(message), call, item)
        if key in route.copies or self._bytes + size > BYTES_MAX:
            return
        route.copies[key] = _Unconfirmed(message, (lane, urgent), number, expires, now, now, now)
        self._bytes += size
        route.under_way[lane, urgent] += size
        route.unasked_bytes += size
        if route.unasked_bytes >= WINDOW_BYTES // 4 or not self.has_space(peer, lane, urgent):
            self._ask(peer, lane, urgent)

    def watch(self, peer: NodeId, number: int) -> None:
        """Track a request that has arrived from ``peer`` over relays."""
        self._route(peer).served.append(number)

    def discard(self, peer: NodeId, kind: type, number: int) -> None:
        """Drop the copy of a message that no longer needs to arrive."""
        if self.is_under_way(peer, kind, number):
            self._remove(self._routes[peer], (kind, number, 0))
            self._on_space(peer)

    def is_under_way(self, peer: NodeId, kind: type, number: int, item: int = 0) -> bool:
        """Whether that message was relayed, and is not known to have arrived."""
        route = self._routes.get(peer)
        return route is not None and (kind, number, item) in route.copies

    def is_draining(self, since_ns: int) -> bool:
        """Whether a plain message or a reply is still in flight.

        Error replies after ``since_ns`` do not count. Each new request may cause one, so the drain would never end.
        """
        for route in self._routes.values():
            for copy in route.copies.values():
                if isinstance(copy.message, Send):
                    return True
                if isinstance(copy.message, Reply) and (copy.first_ns <= since_ns or not copy.message.error):
                    return True
        return False

    def forget(self, peer: NodeId) -> None:
        route = self._routes.pop(peer, None)
        if route is not None:
            route.timer.cancel()
            self._bytes -= route.under_way.total()
            for copy in route.copies.values():
                self._count_loss(copy)

    def _count_loss(self, copy: _Unconfirmed) -> None:
        """Count a plain message that is given up, since it has no caller that could get an error."""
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
        """Ask ``peer`` what has arrived, if that is due. Drop the route if it is unused or silent for too long."""
        route = self._routes[peer]
        route.awaited = [number for number in route.awaited if self.awaited.is_open(peer, number)]
        route.served = [number for number in dict.fromkeys(route.served) if self.served.is_open(peer, number)]
        if route.search_ticks:
            route.search_ticks -= 1
            self._on_space(peer)
        is_used = route.copies or route.awaited or route.served or route.search_ticks
        if not is_used or route.silent_ticks >= GIVE_UP_TICKS:
            self._end(peer, route)
            return
        route.timer = self._tick_later(peer)
        route.ticks += 1
        oldest = next(iter(route.copies.values()), None)
        silent = route.silent_ticks
        is_due = oldest is not None and oldest.first_ns <= self._env.mono() - TICK_NS
        if not (silent or is_due or route.ticks >= CALLS_TICKS):
            return
        route.silent_ticks += 1
        # On a slow path, a poll may wait behind a large message. So the answer is overdue only after the time
        # that the oldest message of some priority may take.
        head_ticks = {copy.way: _size(copy.message) * BYTE_NS // TICK_NS for copy in reversed(route.copies.values())}
        overdue = silent - min(head_ticks.values(), default=CALLS_TICKS // 2)
        # A repeated poll is flooded, which is expensive. Back off: 1, 2, 4 and then every ``CALLS_TICKS`` ticks.
        if overdue > 0 and (overdue.bit_count() == 1 or overdue % CALLS_TICKS == 0):
            self._relay.forget_path(peer)
        elif silent:
            return
        self._ask(peer, Lane.DIRECT, True)
        if overdue == SUSPECT_TICKS:
            self._on_silent(peer)

    def _end(self, peer: NodeId, route: _Route) -> None:
        self.forget(peer)
        for copy in route.copies.values():
            self._give_up(peer, copy.message)
        for number in route.awaited:
            self.awaited.give_up(peer, number)
        for number in route.served:
            self.served.give_up(peer, number)
        self._on_space(peer)

    def _give_up(self, peer: NodeId, message: Tracked) -> None:
        if isinstance(message, Request):
            self.awaited.give_up(peer, message.number)
        elif isinstance(message, Reply):
            self._drop(DropReason.ANSWER_LOST)

    def _ask(self, peer: NodeId, lane: Lane, urgent: bool) -> None:
        route = self._routes[peer]
        awaited: list[int] = []
        served: list[int] = []
        if route.ticks >= CALLS_TICKS:
            # The peer would disown a request that has not reached it yet, so those are left out.
            awaited = [number for number in route.awaited if not self.is_under_way(peer, Request, number)]
            served = route.served
            route.ticks = 0
        route.unasked_bytes = 0
        numbers = [copy.number for copy in islice(route.copies.values(), ENTRIES_MAX)]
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
        """Drop the copies that have arrived, and repeat those that are lost.

        A missing message may only be slow. It counts as lost when all messages before it at its priority have had time
        to arrive, or when a retransmission that was sent after it has arrived.
        """
        route = self._routes.get(peer)
        if route is None:
            return
        if route.silent_ticks:
            route.answer_ticks = route.silent_ticks - 1
        route.silent_ticks = 0
        route.search_ticks = 0
        arrived = {number % ATTEMPT: number // ATTEMPT for number in answer.arrived}  # which attempt, by first number
        missing = set(answer.missing)
        now = self._env.mono()
        has_progress = False
        lost_before = -inf  # a missing message that was sent before this time is lost
        ahead_bytes = Counter[tuple[Lane, bool]]()
        gaps = set[tuple[Lane, bool]]()  # the priorities at which an earlier plain message has not arrived
        for key, copy in [*route.copies.items()]:
            if copy.number in arrived and not copy.has_arrived:
                copy.has_arrived = True
                has_progress = True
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
            # The receiver may have handled a message that is older than its memory. A repeat could then run twice.
            is_forgotten = copy.first_ns < now - answer.memory_ms * MILLISECOND
            transit_ns = (TICK_NS + ahead_bytes[copy.way] * BYTE_NS) * (copy.repeats + 1)
            queued_ns = QUEUED_POLLS * route.answer_ticks * TICK_NS
            is_late = now - copy.progress_ns >= max(transit_ns, queued_ns)
            if not (is_late or copy.sent_ns < lost_before):
                continue
            if is_forgotten or copy.expires or copy.repeats >= REPEATS_MAX:
                lost_before = now
                self._remove(route, key)
                self._count_loss(copy)
                self._give_up(peer, copy.message)
                continue
            attempt = copy.number + (copy.repeats + 1) * ATTEMPT
            if self._relay.send(peer, copy.message, *copy.way, repeat=(attempt, answer.run)):
                copy.repeats += 1
                copy.sent_ns = now
                copy.progress_ns = now
        self._on_space(peer)


def _size(message: Tracked) -> int:
    return len(message.data if isinstance(message, Fragment) else message.body) + COPY_EXTRA
