"""Parks a task that only waits: records that it needs no node, so that a shutdown need not hand it over.

A parked task stays in the memory of its owner. If that node stops, no other one replays the task until another entry
is written, such as an answer, or its next deadline is near. So nothing else may be able to wake its function.
"""

import asyncio

from gossamer.mesh.extensions.tasks.execution.attempt import RunningAttempt
from gossamer.mesh.extensions.tasks.execution.ownership import Ownership
from gossamer.mesh.extensions.tasks.journal.entries import Parked

PARK_AFTER_S = 0.5  # a shorter wait saves the entry
LEFT_MIN_MS = 5000  # a task with an earlier deadline would be replayed almost at once


class Parking:
    """Parks the task of one run."""

    def __init__(self, own: Ownership) -> None:
        self._own = own
        self._timer: asyncio.TimerHandle | None = None

    def consider(self, attempt: RunningAttempt) -> None:
        """Park the task if it still waits in a moment."""
        status = attempt.status
        if self._timer is None and status.owner.waits and status.owner.parked is None:
            self._timer = asyncio.get_running_loop().call_later(PARK_AFTER_S, self._park, attempt, status.count)

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _park(self, attempt: RunningAttempt, count: int) -> None:
        self._timer = None
        journal = self._own.journal
        if journal.lacks_majority() or self._own.is_leaving:
            return
        if journal.status.count != count or not journal.is_idle:
            self.consider(attempt)
        elif entry := self.entry_for(attempt):
            journal.write(entry)

    def entry_for(self, attempt: RunningAttempt) -> Parked | None:
        """Return the entry that parks the task, unless it needs a node."""
        status = attempt.status
        # The owner renews leases, and copies the ends and questions of children.
        has_duties = status.leases.is_held or any(child.end is None for child in status.child_records.values())
        if has_duties or status.is_joining or status.request.do == "cancel":
            return None
        if not attempt.only_waits or self._own.has_news():
            return None

        timers = [status.timers.sleeps[name] for name in status.owner.waits if name in status.timers.sleeps]
        questions = [
            status.question_records.own[name] for name in status.owner.waits if name in status.question_records.own
        ]
        deadlines = [(timer.until_ms, timer.duration_ms) for timer in timers]
        deadlines += [(asked.until_ms, asked.timeout_ms) for asked in questions if asked.until_ms is not None]
        deadlines += [(wait.until_ms, wait.timeout_ms) for wait in status.awaited_signals if wait.until_ms is not None]
        if not deadlines:
            return Parked(status.count)
        until_ms, duration_ms = min(deadlines)
        if min(duration_ms, until_ms - self._own.wall_ms()) < LEFT_MIN_MS:
            return None
        return Parked(status.count, until_ms, duration_ms)
