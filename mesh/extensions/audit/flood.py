"""Rate-limits the audit entries that others can trigger, so that a flood cannot evict the rest of the log."""

from collections import Counter

WINDOW_S = 3600.0
# Entries in one window. With these limits, a flood needs weeks to fill the default log.
SAME_MAX = 5
OF_SOURCE_MAX = 50
OF_EVENT_MAX = 200


class FloodLimit:
    """A rate limit for each kind of event, so that a flood from outsiders cannot hide the denials of members."""

    def __init__(self) -> None:
        self._counts = Counter[tuple[str, ...]]()
        self._until = 0.0

    def admits(self, now: float, event: str, source: str, detail: str) -> bool:
        """Whether this event is within the rate limit, and so gets its own entry."""
        if now >= self._until:
            self._until = now + WINDOW_S
            self._counts.clear()
        limits = {(event,): OF_EVENT_MAX, (event, source): OF_SOURCE_MAX, (event, source, detail): SAME_MAX}
        if any(self._counts[key] >= limit for key, limit in limits.items()):
            return False
        self._counts.update(limits.keys())
        return True
