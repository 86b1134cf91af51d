"""Decides when a node that has just started has found its mesh.

Mostly that is when it meets its first member. But nodes that start together may meet each other first. So while an
address that one of them was given may still answer, they ask their neighbours, until one says that it is established.
"""

from __future__ import annotations

from collections.abc import Callable

from mesh.base.callbacks import Callbacks
from mesh.base.messages import Note
from mesh.core.runtime import Runtime
from mesh.core.timers import STALL_NS
from mesh.protocol.members import Member
from mesh.transport.base import SECOND, Timer
from mesh.transport.identity import NodeId
from mesh.trust.policy import request_need

DISCOVERY_S = 1.0  # a new node waits this long for discovery to find a member; it takes 12 ms on a LAN
JOIN_S = 10.0  # and this long for an address that it was given, or a first connection that is under way
SETTLE_S = 0.25  # after the first member was met: by then it has listed the others, and its logs (guess)
SETTLE_RTTS = 3  # and on a slow link: both sides list their logs, and ask for what they lack
CATCH_UP_S = 15.0  # at most, from then until it has the shared state that it needs (guess)
ASK_S = 0.1  # between questions to the neighbours
TICK_NS = SECOND // 4  # so often a new node looks whether its event loop runs
SILENT_S = 1.0  # a neighbour that has not asked for this long no longer waits for an address

NOTE = "mesh/search"
WAITS, ASKS, ESTABLISHED = b"waits", b"asks", b"established"  # the first also asks, and its sender waits for an address


class Search:
    """``patience_s``: how long this node looks if it meets no member. Times are monotonic seconds, without those in
    which the event loop was blocked: it could meet no member then."""

    def __init__(self, runtime: Runtime, patience_s: float) -> None:
        self._runtime, self._table = runtime, runtime.stack.swim.table
        self._ticker: Timer | None = None  # while it is new
        self._ticked_ns = self._blocked_ns = 0
        self._began = self._clock()
        self._alone_at = self._began + patience_s
        self._met_at: float | None = None
        self._has_given_up = False  # a connection that begins after that is not waited for
        self._is_established = False  # it has met a member that is
        self._waiting: dict[NodeId, float] = {}  # neighbours that wait for an address, and when they said so
        self._timer: Timer | None = None  # while it asks
        self.on_met = Callbacks[Callable[[], object]]()
        runtime.delivery.listeners[NOTE] = self._on_note
        self._end = runtime.on_members.add(self._on_members)
        self._on_members()
        self._tick()

    def close(self) -> None:
        self._end()
        self._is_established = True
        for timer in filter(None, (self._timer, self._ticker)):
            timer.cancel()
        self._ticker = None

    def _clock(self) -> float:
        now = self._runtime.env.mono()
        if self._ticker is not None and now - self._ticked_ns >= TICK_NS + STALL_NS:
            self._blocked_ns += now - self._ticked_ns - TICK_NS  # the search also ends if one stall follows another
            self._ticked_ns = now
        return (now - self._blocked_ns) / SECOND

    def _tick(self) -> None:
        env, is_new = self._runtime.env, self.is_joining(CATCH_UP_S)
        self._ticked_ns = env.mono()
        self._ticker = env.call_at(self._ticked_ns + TICK_NS, self._tick) if is_new else None

    def _deadline(self) -> float:
        """When it takes itself to be alone. That is put off while a connection is under way, as on a slow link."""
        now = self._clock()
        if not self._has_given_up and not self.has_met and now >= self._alone_at - TICK_NS / SECOND:
            if self.is_dialing():
                self._alone_at = min(now + 2 * TICK_NS / SECOND, self._began + JOIN_S)
            self._has_given_up = now >= self._alone_at
        return self._alone_at

    @property
    def has_met(self) -> bool:
        """Whether it has met any member since it started."""
        return self._met_at is not None or len(self._table) > 1

    @property
    def left_s(self) -> float:
        """For how long it still looks, unless a connection is under way by then."""
        return max(0.0, self._deadline() - self._clock()) if self._met_at is None else 0.0

    def is_joining(self, settle_s: float) -> bool:
        """See ``Context.is_joining``."""
        return self._clock() < (self._deadline() if self._met_at is None else self._met_at + settle_s)

    def is_looking(self) -> bool:
        """Like ``is_joining``, for calls that a first node should not wait for: it ends after ``DISCOVERY_S`` once all
        addresses have failed, and does not begin again when a member comes later."""
        if self._met_at is not None:
            return self._met_at < self._alone_at and self.is_joining(SETTLE_S)
        return self.is_joining(SETTLE_S) and (self._clock() < self._began + DISCOVERY_S or self.is_dialing())

    def is_new(self, stream: str) -> bool:
        """See ``Context.is_new``."""
        if not self._table.others:
            return self.is_looking()
        if not self.is_joining(CATCH_UP_S):
            return False
        runtime = self._runtime
        rtt_s = max(map(runtime.stack.swim.rtt_ns, runtime.neighbours), default=0) / SECOND
        return self.is_joining(SETTLE_S + SETTLE_RTTS * rtt_s) or not runtime.spaces.holders.has_caught_up(stream)

    def is_dialing(self) -> bool:
        """Whether it has not met the mesh, and knows an address that has not failed."""
        dialer = self._runtime.dialer
        if len(self._table) == 1:
            return dialer.is_trying()
        return self._met_at is None and dialer.awaits(self._table.__contains__, after_timeout=False)

    def _on_members(self) -> None:
        if self._met_at is None and len(self._table) > 1 and self._timer is None:
            self._look()

    def _look(self) -> None:
        was_asking, runtime, now = self._timer is not None, self._runtime, self._clock()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        is_open = now < self._alone_at and not self._is_established and all(map(self._takes_part, self._table))
        waits = is_open and runtime.dialer.awaits(self._table.__contains__, after_timeout=True)
        goes_on = waits or (is_open and any(now < at + SILENT_S for at in self._waiting.values()))
        if goes_on or was_asking:
            for peer in [*runtime.neighbours]:
                if (member := self._table.get(peer)) is not None and self._takes_part(member):
                    self._send(peer, WAITS if waits else ASKS)
        if goes_on:
            self._met_at = None
            self._timer = runtime.env.call_at(runtime.env.mono() + int(ASK_S * SECOND), self._look)
        else:
            self._met_at = now
            self._waiting.clear()
            self.on_met()

    def _takes_part(self, member: Member) -> bool:
        """A member that cannot ask or answer counts as established."""
        guard, record = self._runtime.guard, member.record
        return guard is None or guard.allows(record.node, request_need(NOTE))

    def _on_note(self, peer: NodeId, body: bytes) -> None:
        is_settled = not self.is_joining(SETTLE_S) if self._met_at is None else not self.is_looking()
        if body == ESTABLISHED:
            self._is_established = True
            if self._timer is not None:
                self._look()
        elif self._is_established or is_settled:
            self._send(peer, ESTABLISHED)
        elif body == WAITS:
            self._waiting[peer] = self._clock()
            self._alone_at = self._began + JOIN_S
            if self._timer is None and len(self._table) > 1:
                self._look()
        else:
            self._waiting.pop(peer, None)

    def _send(self, peer: NodeId, body: bytes) -> None:
        self._runtime.delivery.out.try_send(peer, Note(NOTE, body))
