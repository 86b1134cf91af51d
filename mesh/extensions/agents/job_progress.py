"""Tracks when each provider last finished a call for any job. A job is one invocation of ``call_each``.

No job loses its last slot, so if jobs outnumber the slots, one may get none until another has ended. It must
distinguish this queueing from a provider that is stuck. Plain calls do not count: unlike a job, they may keep a
provider full for ever.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from dataclasses import dataclass
from math import inf

from gossamer.transport.bounded_dict import BoundedDict

PROVIDERS_MAX = 4096  # beyond this, the one that has been silent for longest is forgotten


@dataclass(slots=True)
class _Progress:
    job_calls: int | None = None  # in the provider's last refusal
    at: float = -inf


class JobProgress:
    """The time of each provider's last progress, shared by the jobs of one node."""

    def __init__(self) -> None:
        self._providers: BoundedDict[Hashable, _Progress] = BoundedDict(PROVIDERS_MAX)

    def on_finished(self, provider: Hashable, now: float) -> None:
        """Record that ``provider`` has finished a call for one of this node's jobs."""
        self._touch(provider).at = now

    def on_refused(self, provider: Hashable, job_calls: int, now: float) -> None:
        """Record that ``provider`` is full, and has finished ``job_calls`` calls for the jobs of all nodes."""
        progress = self._touch(provider)
        if progress.job_calls is not None and job_calls > progress.job_calls:
            progress.at = now
        progress.job_calls = job_calls

    def latest(self, providers: Iterable[Hashable]) -> float:
        """Return when any of ``providers`` last made progress."""
        return max((self._providers[key].at for key in providers if key in self._providers), default=-inf)

    def _touch(self, provider: Hashable) -> _Progress:
        progress = self._providers.get(provider) or _Progress()
        self._providers.set_newest(provider, progress)
        return progress
