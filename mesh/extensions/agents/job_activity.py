"""Tells which ``call_each`` jobs use an agent. A provider sees only their calls, and not their ends."""

import asyncio
from collections import Counter
from collections.abc import Callable
from math import inf
from typing import NamedTuple

from gossamer.transport.identity import NodeId

GAP_S = 0.5  # guess: a job fills a free slot within a round trip


class Job(NamedTuple):
    caller: NodeId
    function: str
    number: int  # distinguishes the jobs of its caller


class JobActivity:
    """The calls of jobs that one agent runs."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.calls = Counter[Job]()  # in progress
        self.finished = 0  # calls that have ended: see ``LoadBalancer.last_job_progress``
        self._last_end = -inf
        self._samples: dict[object, set[Job]] = {}  # one for each ``running`` that waits

    def begin_call(self, job: Job) -> None:
        self.calls[job] += 1
        for sample in self._samples.values():
            sample.add(job)

    def end_call(self, job: Job, *, is_finished: bool) -> None:
        self.finished += is_finished
        self._last_end = self._clock()
        self.calls[job] -= 1
        if not self.calls[job]:
            del self.calls[job]

    async def running(self) -> set[Job]:
        """Return the jobs. One with short items is mostly between two calls, so this waits if a call has just ended."""
        key = object()
        sample = self._samples[key] = {*self.calls}
        try:
            await asyncio.sleep(max(0.0, self._last_end + GAP_S - self._clock()))
        finally:
            del self._samples[key]
        return sample
