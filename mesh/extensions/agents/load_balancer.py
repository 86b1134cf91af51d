"""Client-side load balancing: chooses the provider for a call from this node's own measurements.

A score weighs performance, match and free capacity, each from 0 to 1. Two of the best are drawn at random and
the better one is taken (Mitzenmacher 2001, "The power of two choices"), so that many callers with the same view do not
all choose the same provider. Old measurements decay, so a provider that was slow is tried again.
"""

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass
from math import inf
from random import Random

from gossamer.mesh.extensions.agents.config import ScoreWeights
from gossamer.transport.base import SECOND
from gossamer.transport.bounded_dict import BoundedDict

HALF_LIFE_NS = 5 * SECOND  # half-life of a measurement's weight: a change shows within ten seconds
NEAR = 0.1  # scores that differ by less are equally good: measurements vary that much (a guess)
EQUAL = 0.01  # between two scores that differ by less, the choice is random
SMOOTHING = 0.3  # the weight of the newest call
LIMIT_USUAL = 64  # concurrent calls that a provider without a limit is assumed to handle well (a guess)
SEEN_MAX = 4096  # providers tracked; the least recently used one is dropped first


@dataclass(frozen=True, slots=True)
class Provider[K: Hashable]:
    """A candidate for a call. ``key`` identifies it and breaks ties. ``match`` is how well it fits, from 0 to 1."""

    key: K
    match: float = 1.0
    limit: int | None = None


@dataclass(frozen=True, slots=True)
class Score[K: Hashable]:
    """A provider's score, and what it is made of."""

    provider: Provider[K]
    total: float
    performance: float
    free: float


@dataclass(slots=True)
class _Stats:
    """This node's measurements of one provider."""

    latency_ns: float = 0.0  # of successful calls
    success: float = 1.0
    called_ns: int = 0  # when a call ended last
    running: int = 0  # from all callers, as the provider last reported
    reported_ns: int = 0
    in_flight: int = 0  # calls from this node in flight
    job_calls: int | None = None  # finished for the jobs of all nodes, as of its last refusal
    job_progress_at: float = -inf  # when it was last seen to have finished such a call, in event loop time


class LoadBalancer[K: Hashable]:
    """Scores and ranks providers by the results of this node's calls."""

    def __init__(self, weights: ScoreWeights | None = None) -> None:
        self.weights = weights or ScoreWeights()
        self._seen: BoundedDict[K, _Stats] = BoundedDict(SEEN_MAX)

    def began(self, key: K) -> None:
        self._of(key).in_flight += 1

    def ended(self, key: K, now: int, *, took_ns: int | None, succeeded: bool, running: int | None = None) -> None:
        """Record that a call to ``key`` has ended.

        ``took_ns`` is None if the duration does not measure the provider's speed, as after a refusal. ``running`` is
        the number of calls that the provider reported.
        """
        seen = self._of(key)
        seen.in_flight = max(0, seen.in_flight - 1)
        if took_ns is not None:
            fresh = self._freshness(seen.called_ns, now) if seen.called_ns else 0.0
            old = (1 - SMOOTHING) * fresh
            if succeeded:  # a quick failure would set the best latency, and lower the scores of all others
                seen.latency_ns = old * (seen.latency_ns or took_ns) + (1 - old) * took_ns
            seen.success = old * seen.success + (1 - old) * succeeded
            seen.called_ns = now
        if running is not None:
            seen.running, seen.reported_ns = running, now

    def in_flight(self, key: K) -> int:
        """Return how many calls from this node to ``key`` are under way."""
        seen = self._seen.get(key)
        return 0 if seen is None else seen.in_flight

    def best_latency_s(self, keys: Iterable[K]) -> float:
        """Return how long a successful call to the fastest of ``keys`` takes, or 0 if none was measured."""
        latencies_ns = (self._seen[key].latency_ns for key in keys if key in self._seen)
        return min(filter(None, latencies_ns), default=0.0) / SECOND

    def on_job_result(self, key: K, now: float) -> None:
        """Record that ``key`` has finished a call for one of this node's ``call_each`` jobs."""
        self._of(key).job_progress_at = now

    def on_full(self, key: K, job_calls: int, now: float) -> None:
        """Record that ``key`` is full, and has finished ``job_calls`` calls for the jobs of all nodes."""
        seen = self._of(key)
        if seen.job_calls is not None and job_calls > seen.job_calls:
            seen.job_progress_at = now
        seen.job_calls = job_calls

    def last_job_progress(self, keys: Iterable[K]) -> float:
        """Return when any of ``keys`` last finished a call for any job.

        No job loses its last slot, so if jobs outnumber the slots, one may get none until another has ended. It must
        distinguish this queueing from a provider that is stuck. Plain calls do not count: unlike a job, they may keep a
        provider full for ever.
        """
        return max((self._seen[key].job_progress_at for key in keys if key in self._seen), default=-inf)

    def scores(self, providers: Sequence[Provider[K]], now: int) -> list[Score[K]]:
        """Each provider's score, the best first; a fixed order decides ties."""
        known = [seen for each in providers if (seen := self._seen.get(each.key)) and seen.called_ns]
        best_ns = min([seen.latency_ns for seen in known if seen.latency_ns], default=0.0)
        last_ns = max([seen.called_ns for seen in known], default=now)
        half_ns = max(HALF_LIFE_NS, now - last_ns)  # if calls are rare, measurements decay per call, not per second
        scores = [self._score(each, best_ns, now, half_ns) for each in providers]
        return sorted(scores, key=lambda each: (-each.total, repr(each.provider.key)))

    def choose(self, providers: Sequence[Provider[K]], now: int, rng: Random) -> K:
        """Return the key of the provider to try."""
        scores = self.scores(providers, now)
        best = [each for each in scores if each.total > scores[0].total - NEAR]
        if len(best) == 1:
            return best[0].provider.key
        one, other = rng.sample(best, 2)
        return (other if other.total > one.total + EQUAL else one).provider.key

    def _score(self, provider: Provider[K], best_ns: float, now: int, half_ns: int) -> Score[K]:
        performance = free = 1.0
        if (seen := self._seen.get(provider.key)) is not None:
            if seen.called_ns:
                measured = seen.success * (best_ns / seen.latency_ns if seen.latency_ns else 1.0)
                performance = 1.0 - self._freshness(seen.called_ns, now, half_ns) * (1.0 - measured)
            reported = seen.running * self._freshness(seen.reported_ns, now) if seen.reported_ns else 0.0
            free = 1.0 - min(1.0, max(reported, seen.in_flight) / (provider.limit or LIMIT_USUAL))
        weights = self.weights
        whole = weights.performance + weights.match + weights.free
        total = (weights.performance * performance + weights.match * provider.match + weights.free * free) / whole
        return Score(provider, total, performance, free)

    def _freshness(self, since_ns: int, now: int, half_ns: int = HALF_LIFE_NS) -> float:
        return float(0.5 ** (max(0, now - since_ns) / half_ns))

    def _of(self, key: K) -> _Stats:
        seen = self._seen.get(key) or _Stats()
        self._seen.set_newest(key, seen)
        return seen
