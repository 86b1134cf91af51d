"""Limits the calls of a job after a rate limit, like the slow start of TCP.

If all calls returned together after a pause, they would divide the service's allowance among them. Calls that make
several requests each would then all meet the limit again, and none would ever finish.
"""

from collections.abc import Hashable, Iterable


class CallWindow:
    """``size`` is how many calls one job may have under way."""

    def __init__(self, size_max: int) -> None:
        self.size = size_max
        self._size_max = size_max
        self._limited: set[Hashable] = set()  # the providers that have reported a rate limit since their last result

    def on_rate_limit(self, provider: Hashable) -> None:
        self._limited.add(provider)

    def narrow(self, providers: Iterable[Hashable], under_way: int) -> None:
        """Allow only one further call, unless some provider has no rate limit and can do the work."""
        if self._limited.issuperset(providers):
            self.size = min(self.size, under_way + 1)

    def on_result(self, provider: Hashable) -> None:
        self._limited.discard(provider)
        self.size = min(self.size + 1, self._size_max)
