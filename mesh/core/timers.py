"""Runs the timers of the protocols, and notices when the event loop was blocked.

A node whose own loop was blocked must not blame its peers for the silence (Lifeguard: Dadgar et al. 2017). So a delay
is reported before the timers that it has made late.
"""

from collections.abc import Callable, Hashable, Mapping
from functools import partial

from gossamer.transport.base import MILLISECOND, Env, Timer
from gossamer.transport.upkeep import UpkeepCall, skipped_ns

LATE_NS = 50 * MILLISECOND  # a shorter delay is ordinary jitter
STALL_NS = 500 * MILLISECOND  # after a longer delay, neighbours may have closed their links
SAMPLE_NS = 100 * MILLISECOND  # between readings of the CPU time, each of which is a system call


class Timers:
    """Timers by key. Setting a key again moves its timer.

    ``on_due`` receives the key. ``on_late`` is called once for all timers that were late together, with the delay and
    the part of it in which this thread was computing, both in nanoseconds. ``upkeep`` has the periodic timers that the
    simulator may skip, by the first two parts of their keys. Each has a function that returns the seconds until it
    has work to do.
    """

    __slots__ = (
        "_busy",
        "_env",
        "_late_until",
        "_on_due",
        "_on_late",
        "_sampled_at",
        "_timers",
        "_upkeep",
        "stalled_at",
    )

    def __init__(
        self,
        env: Env,
        *,
        on_due: Callable[[Hashable], None],
        on_late: Callable[[int, int], None],
        upkeep: Mapping[Hashable, Callable[[], float]] | None = None,
    ) -> None:
        self._upkeep = upkeep or {}
        self._env = env
        self._on_due = on_due
        self._on_late = on_late
        self._timers: dict[Hashable, Timer] = {}
        self._late_until = 0  # delays up to this time were reported
        self._sampled_at = env.mono()
        self._busy = env.busy()  # the CPU time at that moment
        self.stalled_at: int | None = None  # when the last stall of the loop ended

    @property
    def may_be_stalled(self) -> bool:
        """Whether the loop may just have been blocked, judged by the time since a timer last fired.

        ``stalled_at`` shows a stall only after the loop's next turn, in which the late timers fire.
        """
        return self._env.mono() - self._sampled_at >= STALL_NS

    def set(self, key: Hashable, after_ns: int) -> None:
        if old := self._timers.pop(key, None):
            old.cancel()
        env = self._env
        due = env.mono() + after_ns
        fire: Callable[[], None]
        if isinstance(key, tuple) and (due_in := self._upkeep.get(key[:2])):
            fire = UpkeepCall(self._fire, key, due, skipped_ns(env)).until(due_in)
        else:
            fire = partial(self._fire, key, due, skipped_ns(env))
        self._timers[key] = env.call_at(due, fire)

    def cancel(self, key: Hashable) -> None:
        if timer := self._timers.pop(key, None):
            timer.cancel()

    def close(self) -> None:
        for timer in self._timers.values():
            timer.cancel()
        self._timers.clear()

    def _fire(self, key: Hashable, due: int, skipped_before: int) -> None:
        self._timers.pop(key, None)
        now = self._env.mono()
        # Time that the simulator has skipped is not a delay.
        if now - due > LATE_NS and due >= self._late_until and skipped_ns(self._env) == skipped_before:
            self._late_until = now
            if now - due >= STALL_NS:
                self.stalled_at = now
            self._on_late(now - due, min(now - due, self._env.busy() - self._busy))
        if now - self._sampled_at > SAMPLE_NS:
            self._sampled_at = now
            self._busy = self._env.busy()
        self._on_due(key)
