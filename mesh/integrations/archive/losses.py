"""Counts and reports what a node could not archive."""

from math import inf

from gossamer.mesh.core.extension import Context
from gossamer.mesh.integrations.archive.events import ArchiveRowsLost
from gossamer.transport.base import Timer

REPORT_EVERY_S = 10.0
REASON_CHARS_MAX = 500


class Losses:
    """Rate-limits ``ArchiveRowsLost``: the first loss is reported at once, and later ones are reported together."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.total = self._unreported = 0
        self._reason, self._reported_at = "", -inf
        self._timer: Timer | None = None

    def add(self, count: int, reason: str) -> None:
        if not count:
            return
        self.total, self._unreported, self._reason = self.total + count, self._unreported + count, reason
        if (wait_s := self._reported_at + REPORT_EVERY_S - self._context.clock()) <= 0:
            self.report()
        elif self._timer is None:
            self._timer = self._context.call_later(wait_s, self.report)

    def report(self) -> None:
        """Emit the event for the unreported losses now."""
        if self._timer is not None:
            self._timer.cancel()
        if self._unreported:
            self._context.emit(ArchiveRowsLost(self._unreported, self._reason[:REASON_CHARS_MAX]))
        self._unreported, self._reported_at, self._timer = 0, self._context.clock(), None
