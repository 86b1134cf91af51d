"""Counts messages that were dropped, and reports them as events."""

from collections import Counter
from collections.abc import Callable

from gossamer.mesh.protocol.facts import Dropped, Fact
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.base import SECOND, Env, Timer

REPORT_INTERVAL_NS = 1 * SECOND


class Tally[K: str | bytes]:
    """Adds up counts by key, and passes each sum to ``report`` at most once a second."""

    def __init__(self, env: Env, report: Callable[[K, int], None]) -> None:
        self._env = env
        self._report = report
        self._unreported: Counter[K] = Counter()
        self._reported_ns = -REPORT_INTERVAL_NS  # monotonic
        self._timer: Timer | None = None
        self._is_closed = False

    def add(self, key: K, count: int) -> None:
        self._unreported[key] += count
        if self._timer is None and not self._is_closed:
            self._timer = self._env.call_at(max(self._env.mono(), self._reported_ns + REPORT_INTERVAL_NS), self.flush)

    def flush(self) -> None:
        """Report the pending sums now."""
        if self._timer is None:
            return
        self._timer.cancel()
        self._timer = None
        self._reported_ns = self._env.mono()
        unreported = self._unreported
        self._unreported = Counter()
        for key, count in sorted(unreported.items()):
            self._report(key, count)

    def close(self) -> None:
        """Report the pending sums, and no later ones."""
        self._is_closed = True
        self.flush()


class Drops:
    """Counts each drop at once, and emits at most one ``Dropped`` a second for each reason."""

    def __init__(self, env: Env, counts: Counter[DropReason], emit: Callable[[Fact], None]) -> None:
        self._counts = counts  # shown as ``node.dropped``
        self._events: Tally[DropReason] = Tally(env, lambda reason, count: emit(Dropped(reason, count)))

    def __call__(self, reason: DropReason, count: int = 1) -> None:
        """Count messages that were not delivered."""
        self._counts[reason] += count
        self._events.add(reason, count)

    def close(self) -> None:
        """Emit the remaining events. Later drops are only counted."""
        self._events.close()
