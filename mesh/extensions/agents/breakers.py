"""Circuit breakers (Nygard 2007, "Release It!") for the providers of calls and tasks.

A broken provider fails fast, so it always has a free slot, and no score keeps waiting work away from it. After three
failures in a row its breaker opens: it gets only single trials, with growing pauses between them. One success closes
the breaker. So does a pause without a further failure, if no other provider has succeeded either: the work itself may
have been bad.

A pause is measured in the successes of other providers, so that it fits work of any duration. It also has a limit in
seconds, since the others may be busy for long. If all providers fail, the cause is elsewhere, and none is paused.
"""

from collections.abc import Collection, Hashable, Iterator
from dataclasses import dataclass

from gossamer.transport.bounded_dict import BoundedDict

FAILURES_MIN = 3  # consecutive failures before a provider is paused
DOUBLINGS_MAX = 5  # so a broken provider gets one piece of work in 33, if the others are fast enough
TRACKED_MAX = 256  # kinds of work, and providers of each; the oldest is dropped first


@dataclass(slots=True)
class _Streak:
    """The failures of one provider since its last success."""

    failures: int = 0
    failed_at: float = 0.0
    is_confirmed: bool = False  # another provider has succeeded meanwhile
    paused_at: float = 0.0  # at its last failure or trial
    successes: int = 0  # of other providers since then

    @property
    def pause(self) -> int:
        """How many successes of others end the pause."""
        if self.failures < FAILURES_MIN:
            return 0
        return 1 << min(self.failures - FAILURES_MIN + 1, DOUBLINGS_MAX)

    def begin_pause(self, now: float) -> None:
        self.paused_at = now
        self.successes = 0


class Breakers[K: Hashable]:
    """One breaker for each kind of ``work`` and provider. A pause of N successes lasts at most N times ``unit_s``."""

    def __init__(self, unit_s: float) -> None:
        self._unit_s = unit_s
        self._streaks: BoundedDict[Hashable, dict[K, _Streak]] = BoundedDict(TRACKED_MAX)

    def has_failures(self, work: Hashable) -> bool:
        """Whether the last outcome at some provider was a failure."""
        return work in self._streaks

    def began(self, work: Hashable, provider: K, now: float) -> None:
        """Record that ``provider`` was given work. If that is a trial, its next pause begins."""
        if streak := self._streaks.get(work, {}).get(provider):
            streak.begin_pause(now)

    def failed(self, work: Hashable, provider: K, now: float) -> None:
        streaks = self._streaks.setdefault(work, BoundedDict(TRACKED_MAX))
        streak = streaks.setdefault(provider, _Streak())
        streak.failures += 1
        streak.failed_at = now
        streak.begin_pause(now)

    def succeeded(self, work: Hashable, provider: K) -> None:
        self._reset(work, provider)
        for streak in self._streaks.get(work, {}).values():
            streak.successes += 1
            streak.is_confirmed = True

    def forget(self, provider: K) -> None:
        """Drop all failures of a provider that may have been repaired."""
        for work in [*self._streaks]:
            self._reset(work, provider)

    def failing(self, work: Hashable, providers: Collection[K], now: float) -> set[K]:
        """Return those of ``providers`` that get only single trials."""
        streaks = self._streaks.get(work, {})
        found = {provider for provider in providers if provider in streaks and self._is_failing(streaks[provider], now)}
        return set() if found.issuperset(providers) else found

    def is_paused(self, work: Hashable, provider: K, now: float) -> bool:
        """Whether it is too early for the next trial of a ``failing`` provider."""
        streak = self._streaks[work][provider]
        return streak.successes < streak.pause and now < self._end_of(streak)

    def pause_ends(self) -> Iterator[float]:
        """Yield the latest end of each pause."""
        for streaks in self._streaks.values():
            yield from map(self._end_of, streaks.values())
            yield from map(self._end_of_doubt, streaks.values())

    def _is_failing(self, streak: _Streak, now: float) -> bool:
        return streak.pause > 0 and (streak.is_confirmed or now < self._end_of_doubt(streak))

    def _end_of_doubt(self, streak: _Streak) -> float:
        return streak.failed_at + streak.pause * self._unit_s

    def _end_of(self, streak: _Streak) -> float:
        return streak.paused_at + streak.pause * self._unit_s

    def _reset(self, work: Hashable, provider: K) -> None:
        streaks = self._streaks.get(work, {})
        if streaks.pop(provider, None) and not streaks:
            del self._streaks[work]
