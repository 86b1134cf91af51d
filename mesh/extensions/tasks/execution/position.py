"""How far a replay has come in the journal, and so whether the task had passed the place where its function is."""

from __future__ import annotations

from math import inf

from mesh.extensions.tasks.journal.status import Status


class ReplayPosition:
    """Follows one attempt. ``seen`` is the position of the outcome that its function has seen last."""

    def __init__(self, status: Status) -> None:
        self.seen = 0
        self._recorded = status.count
        self._last = max([status.checkpoint_position, *(outcome.position for outcome in status.outcomes.values())])
        self._reached = 0.0  # the highest position of a replayed outcome
        self._reopened = status.reopened - status.outcomes.keys()
        waits = {status.frontier, *status.call_records.last_waits} - {""}
        self._uncalled = {name for name in waits if name not in status.outcomes and name not in status.cancelled}

    @property
    def is_behind(self) -> bool:
        """Whether recorded calls lie ahead."""
        return self._reached < self._last or bool(self._uncalled)

    def on_call(self, operation: str) -> None:
        self._uncalled.discard(operation)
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
