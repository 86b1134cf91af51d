"""Exponential back-off with jitter, for everything that is tried again after a pause."""

from random import Random

# A pause is shortened by up to this fraction, so that nodes that failed together do not retry together. It is never
# lengthened, so the limit holds.
JITTER = 0.25
FULL_JITTER = 1.0  # for many callers that contend for one thing: any pause up to the limit
DOUBLINGS_MAX = 60  # beyond every limit, and far from an overflow


def pause_after(failures: int, first_s: float, max_s: float, rng: Random, jitter: float = JITTER) -> float:
    """Return the pause after consecutive ``failures``: about ``first_s`` after one, and doubled up to ``max_s``."""
    doublings = min(max(failures - 1, 0), DOUBLINGS_MAX)
    ceiling_s = min(first_s * 2.0**doublings, max_s)
    return ceiling_s * rng.uniform(1 - jitter, 1)


class Backoff:
    """Counts consecutive failures for ``pause_after``. Use it as ``await asyncio.sleep(backoff.next_s())``."""

    __slots__ = ("_failures", "_first_s", "_max_s", "_rng")

    def __init__(self, first_s: float, max_s: float, rng: Random) -> None:
        self._first_s = first_s
        self._max_s = max_s
        self._rng = rng
        self._failures = 0

    def next_s(self) -> float:
        """Count a failure, and return the pause before the next try."""
        self._failures += 1
        return pause_after(self._failures, self._first_s, self._max_s, self._rng)

    def reset(self) -> None:
        """Start again from the first pause. Call this after a success."""
        self._failures = 0
