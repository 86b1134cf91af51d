"""Decides which new calls a canceled task makes on its way back to the wait in which other code has left it.

A task that only waits is not replayed at a deploy, so its cancel may be the first run of the new code. If that run
stopped at an added step, it would not enter the ``try`` blocks around the wait, and their clean-up would be lost. So it
runs such steps, as a replay at the deploy would have, and passes sleeps. It begins no ``once``, child or other wait.
"""

from __future__ import annotations

from collections import deque
from typing import Literal, TypeAlias

from mesh.extensions.tasks.journal.status import Status

Passable: TypeAlias = Literal["step", "sample", "sleep"]


class Detour:
    """Follows one attempt, whose code has the fingerprint ``code``."""

    def __init__(self, status: Status, code: bytes) -> None:
        records = status.call_records
        self._waits = records.last_waits if records.waiting_code != code else frozenset()
        self._unreached = set(self._waits)
        self._has_effects = bool(status.begun or status.child_records)
        # The outcomes between the replay and those waits, in their order.
        self._positions = {
            name: outcome.position
            for name, outcome in (status.outcomes.items() if self._waits else ())
            if outcome.position > status.checkpoint_position and not status.is_withheld(name)
        }
        self._ahead = deque(sorted(self._positions.values()))

    def leads_past(self, operation: str) -> bool:
        """Return whether the function still has to reach a wait, and ``operation`` is none of its last waits."""
        return bool(self._unreached) and operation not in self._waits

    def on_call(self, operation: str) -> None:
        """Note that the function calls ``operation``."""
        self._unreached.discard(operation)
        while self._ahead and self._ahead[0] <= self._positions.get(operation, 0):
            self._ahead.popleft()

    def admit(self, operation: str, kind: Passable | None) -> bool:
        """Return whether the new ``operation`` may be performed although the task is canceled."""
        if kind is None or not self.leads_past(operation):
            return False
        if kind != "sleep":
            # Behind the last outcome, the deploy may have removed the wait. Only a refund is worth that risk.
            return bool(self._ahead) or self._has_effects
        if not self._ahead:
            # This may be the wait itself with another duration, and the work behind it must not run.
            return False
        self._ahead.popleft()
        return True
