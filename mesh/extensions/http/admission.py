"""Limits the requests of each caller: rate, open streams, and running calls."""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from gossamer.mesh.extensions.http.callers import Caller, Callers, IssuedTokens, bearer_token
from gossamer.mesh.extensions.http.limits import Limits
from gossamer.mesh.extensions.http.tls import Certificates

__all__ = ["Admission", "Limits", "Refused"]

BUCKETS_MAX = 10_000  # callers whose rate is tracked; the least recent one is dropped first


class Refused(Exception):
    """A request was not admitted. ``status`` is the HTTP status code."""

    def __init__(self, status: int, text: str, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(text)
        self.status = status
        self.headers = headers or {}


class Admission:
    """Authenticates callers, and enforces their limits."""

    def __init__(self, callers: Callers, limits: Limits | None = None) -> None:
        self.callers = callers
        self.limits = limits or Limits()
        self._open: Counter[str] = Counter()
        self._buckets: OrderedDict[str, tuple[float, float]] = OrderedDict()  # tokens left, and the time of that count

    async def admit(
        self, headers: Mapping[str, str], scope: Mapping[str, Any], *, is_public: bool = False
    ) -> tuple[Caller | None, str]:
        """Return the caller, and the key under which its requests are counted.

        Raises ``Refused`` if the caller is not authenticated, or exceeds a limit.
        """
        caller = await self.callers.identify(headers, scope)
        if caller is None and not is_public:
            if self.callers.scheme == Certificates.scheme:
                raise Refused(403, "the client certificate must have a common name")
            if isinstance(self.callers, IssuedTokens) and not self.callers.is_available and bearer_token(headers):
                raise Refused(503, "tokens cannot be checked now: their provider does not answer", {"retry-after": "5"})
            raise Refused(401, "send a known token: Authorization: Bearer TOKEN", {"www-authenticate": "Bearer"})
        if caller is not None and self.callers.scheme:
            who = f"caller {caller.name!r} of {caller.namespace!r}"
        else:  # callers have no names: those from one address count together
            who = f"address {(scope.get('client') or ('',))[0]}"
        self._count(who)
        return caller, who

    @contextmanager
    def opened(self, who: str) -> Iterator[None]:
        """Count a request of ``who`` as open during the block."""
        self._open[who] += 1
        try:
            yield
        finally:
            self._open[who] -= 1
            if not self._open[who]:
                del self._open[who]

    def fill(self) -> tuple[int, int]:
        """Return the number of open requests, and its limit."""
        return self._open.total(), self.limits.open_total_max

    def _count(self, who: str) -> None:
        """Charge a request to the rate of ``who``. Raises ``Refused`` if it exceeds a limit."""
        now = asyncio.get_running_loop().time()
        limits = self.limits
        left, then = self._buckets.pop(who, (float(limits.burst), now))
        left = min(float(limits.burst), left + (now - then) * limits.requests_per_s)
        self._buckets[who] = (left - 1.0 if left >= 1.0 else left, now)
        while len(self._buckets) > BUCKETS_MAX:
            self._buckets.popitem(last=False)
        if left < 1.0:
            wait = int((1.0 - left) / limits.requests_per_s) + 1
            raise Refused(429, "too many requests", {"retry-after": str(wait)})
        if self._open[who] >= limits.open_max or self._open.total() >= limits.open_total_max:
            raise Refused(429, "too many requests are open", {"retry-after": "1"})
