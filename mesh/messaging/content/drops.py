"""Counts messages that were dropped, and reports them as events."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from mesh.protocol.facts import Dropped, Fact
from mesh.protocol.reasons import DropReason
from mesh.transport.base import SECOND, Env, Timer

REPORT_INTERVAL_NS = 1 * SECOND


class Drops:
    """Counts each drop at once, and emits at most one ``Dropped`` a second for each reason."""

    def __init__(self, env: Env, counts: Counter[DropReason], emit: Callable[[Fact], None]) -> None:
        self._env = env
        self._counts = counts  # shown as ``node.dropped``
        self._emit = emit
        self._unreported: Counter[DropReason] = Counter()
        self._reported_ns = -REPORT_INTERVAL_NS  # monotonic
        self._timer: Timer | None = None
        self._is_closed = False

    def __call__(self, reason: DropReason, count: int = 1) -> None:
        """Count messages that were not delivered."""
        self._counts[reason] += count
        self._unreported[reason] += count
        if self._timer is None and not self._is_closed:
            self._timer = self._env.call_at(max(self._env.mono(), self._reported_ns + REPORT_INTERVAL_NS), self._report)

    def _report(self) -> None:
        self._timer = None
        self._reported_ns = self._env.mono()
        unreported = self._unreported
        self._unreported = Counter()
        for reason, count in sorted(unreported.items()):
            self._emit(Dropped(reason, count))

    def close(self) -> None:
        """Emit the remaining events. Later drops are only counted."""
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
            self._report()
