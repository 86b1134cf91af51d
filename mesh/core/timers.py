"""Timers of the protocols, by key. Setting one again moves it."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from functools import partial

from mesh.transport.base import MILLISECOND, Env, Timer
from mesh.transport.upkeep import UpkeepCall, skipped_ns

LATE_NS = 50 * MILLISECOND  # below this, lateness says nothing
STALL_NS = 500 * MILLISECOND  # from this on, neighbours may have closed their links
LOOK_NS = 100 * MILLISECOND  # how often processor time is looked at: that asks the kernel


class Timers:
    """Whoever is late himself must not call others silent (Lifeguard): ``on_late`` is told by how much, and how long of
    that this thread was at work (ns), before the first of the timers that were late together; then ``on_due`` gets each
    one's key. ``upkeep`` names the timers of upkeep by the first two parts of their keys, each with its ``due_in``."""

    __slots__ = ("_busy", "_env", "_late_until", "_looked", "_on_due", "_on_late", "_timers", "_upkeep", "stalled_at")

    def __init__(
        self,
        env: Env,
        *,
        on_due: Callable[[Hashable], None],
        on_late: Callable[[int, int], None],
        upkeep: Mapping[Hashable, Callable[[], float]] | None = None,
    ) -> None:
        self._upkeep = upkeep or {}
        self._env, self._on_due, self._on_late = env, on_due, on_late
        self._timers: dict[Hashable, Timer] = {}
        self._late_until = 0  # up to here this loop's lateness was told
        self._looked, self._busy = env.mono(), env.busy()  # the latter as it was then
        self.stalled_at: int | None = None  # when the last stall of the loop ended

    @property
    def may_be_stalled(self) -> bool:
        """Whether a stall may be ending now, of which ``stalled_at`` knows only after the loop's next turn."""
        return self._env.mono() - self._looked >= STALL_NS

    def set(self, key: Hashable, after_ns: int) -> None:
        if old := self._timers.pop(key, None):
            old.cancel()
        env = self._env
        due = env.mono() + after_ns
        ring: Callable[[], None]
        if isinstance(key, tuple) and (due_in := self._upkeep.get(key[:2])):
            ring = UpkeepCall(self._ring, key, due, skipped_ns(env)).until(due_in)
        else:
            ring = partial(self._ring, key, due, skipped_ns(env))
        self._timers[key] = env.call_at(due, ring)

    def cancel(self, key: Hashable) -> None:
        if timer := self._timers.pop(key, None):
            timer.cancel()

    def close(self) -> None:
        """None of them rings any more."""
        for timer in self._timers.values():
            timer.cancel()
        self._timers.clear()

    def _ring(self, key: Hashable, due: int, skipped_before: int) -> None:
        self._timers.pop(key, None)
        now = self._env.mono()
        if now - due > LATE_NS and due >= self._late_until and skipped_ns(self._env) == skipped_before:
            self._late_until = now
            if now - due >= STALL_NS:
                self.stalled_at = now
            self._on_late(now - due, min(now - due, self._env.busy() - self._busy))
        if now - self._looked > LOOK_NS:
            self._looked, self._busy = now, self._env.busy()
        self._on_due(key)
