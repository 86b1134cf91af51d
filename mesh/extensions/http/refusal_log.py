"""Logs why HTTP requests are refused, with a rate limit so that clients cannot flood the log."""

import time
from collections.abc import Callable

from gossamer.mesh.base.loggers import escaping_logger

PERIOD_S = 60.0
LINES_MAX = 10  # lines in one period; further refusals are counted, and the next line has their number
CAUSE_CHARS_MAX = 300

log = escaping_logger("gossamer.gateway")


class RefusalLog:
    """Logs each cause once in a period, so that a client that keeps trying does not hide the others."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._began = clock()
        self._logged: set[str] = set()
        self._omitted = 0

    def add(self, cause: str) -> None:
        """Report one refusal. ``cause`` may contain text of the client."""
        if (now := self._clock()) - self._began >= PERIOD_S:
            self._began = now
            self._logged = set()
        cause = "".join(each if each.isprintable() else "?" for each in cause[:CAUSE_CHARS_MAX])
        if cause in self._logged or len(self._logged) >= LINES_MAX:
            self._omitted += 1
            return
        self._logged.add(cause)
        omitted = self._omitted
        self._omitted = 0
        log.warning("a request was refused: %s%s", cause, f" ({omitted} more were not logged)" if omitted else "")
