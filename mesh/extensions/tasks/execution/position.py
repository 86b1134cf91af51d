"""Tracks how far a replay has come in the journal, and so whether the task had already passed the current call.

A task that only waits is not replayed at a deploy, so its cancel may be the first run of the new code. If that run
stopped at an added step, it would not enter the ``try`` blocks around the wait, and their clean-up would be lost. So it
fast-forwards to the wait: it runs such steps and skips sleeps, but begins no ``once``, child or other wait.
"""

from collections import deque
from math import inf
from typing import Literal, TypeAlias

from gossamer.mesh.extensions.tasks.journal.status import Status

Passable: TypeAlias = Literal["step", "sample", "sleep", "undo"]


class ReplayPosition:
    """The replay position of one attempt, whose code has the fingerprint ``code``."""

    def __init__(self, status: Status, code: bytes) -> None:
        records = status.call_records
        self.seen = 0  # the position of the outcome that the function has seen last
        self._recorded = status.count
        # The function never sees the outcome of a ``once`` that has outlived its call.
        seen = (outcome for name, outcome in status.outcomes.items() if name not in status.operations.cancelled)
        self._last = max([status.checkpoint.position, *(outcome.position for outcome in seen)])
        self._reached = 0.0  # the highest position of a replayed outcome
        self._reopened = status.operations.reopened - status.outcomes.keys()
        waits = {status.operations.frontier, *records.last_waits} - {""}
        self._uncalled = {
            name for name in waits if name not in status.outcomes and name not in status.operations.cancelled
        }

        # The waits at which fast-forwarding ends, and the outcomes on the way there, in their order.
        self._goals = records.last_waits if records.waiting_code != code else frozenset()
        self._goals_left = set(self._goals)
        self._positions = {
            name: outcome.position
            for name, outcome in (status.outcomes.items() if self._goals else ())
            if outcome.position > status.checkpoint.position and not status.is_withheld(name)
        }
        self._ahead = deque(sorted(self._positions.values()))
        # After the last outcome, the deploy may have removed the wait. Only undoing an effect is worth that risk,
        # unless ``dry_run.may_pass_added_steps`` has ruled it out.
        self.passes_last_outcome = bool(status.onces.begun or status.child_records)

    @property
    def is_behind(self) -> bool:
        """Whether recorded calls lie ahead."""
        return self._reached < self._last or bool(self._uncalled)

    def on_call(self, operation: str) -> None:
        self._uncalled.discard(operation)
        self._goals_left.discard(operation)
        while self._ahead and self._ahead[0] <= self._positions.get(operation, 0):
            self._ahead.popleft()
        if operation in self._reopened:
            # What is recorded behind a cleared failure has handled it, and need not come again.
            self.arrive()

    def on_outcome(self, position: int) -> None:
        self.seen = position
        # An added step has a new outcome, although the replay is no further than before.
        if position <= self._recorded:
            self._reached = max(self._reached, position)

    def arrive(self) -> None:
        """Note that all that follows is new."""
        self._reached = inf
        self._uncalled.clear()

    def leads_past(self, operation: str) -> bool:
        """Return whether fast-forwarding still has to reach a wait, and ``operation`` is none of those."""
        return bool(self._goals_left) and operation not in self._goals

    def admit_fast_forward(self, operation: str, kind: Passable | None) -> bool:
        """Return whether the new ``operation`` may be performed although the task is canceled."""
        if kind is None or not self.leads_past(operation):
            return False
        if kind != "sleep":
            return bool(self._ahead) or self.passes_last_outcome
        if not self._ahead:
            # This may be the wait itself with another duration, and the work behind it must not run.
            return False
        self._ahead.popleft()
        return True
