"""Replays ``LockTimeout``, so that a function which has found a lock taken stays on that path.

A *miss* is recorded only when an operation follows it, and as a count, so a loop that polls a lock fills no journal.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from msgspec.structs import replace

from mesh.extensions.consensus.base.errors import LockTimeout
from mesh.extensions.tasks.journal import failures
from mesh.extensions.tasks.journal.entries import LockMissed
from mesh.extensions.tasks.journal.lease_records import LockCall

if TYPE_CHECKING:
    from mesh.extensions.consensus.recipes.lock import Lock
    from mesh.extensions.tasks.execution.attempt import Attempt
    from mesh.extensions.tasks.execution.replay import Operation


class LockMisses:
    """The misses of one attempt since its last checkpoint. ``step`` and ``number`` are as in ``Leased``."""

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._counts = Counter[tuple[LockCall, int]]()  # by call and try of its step
        self._unrecorded: dict[LockCall, LockMissed] = {}

    def replay(self, lock: Lock, step: str, number: int) -> None:
        """Raise ``LockTimeout`` if this call has done so in an earlier run."""
        call = (lock._id, step, number)
        miss = self._attempt.status.leases.misses.get(call)
        tries = self._tries(step)
        if miss is not None and miss.tries == tries and self._counts[call, tries] < miss.count:
            raise LockTimeout(lock.name, miss.holder, lock._timeout_s)

    def add(self, lock: Lock, step: str, number: int, holder: str) -> None:
        """Count a miss, whether it is new or replayed."""
        call = (lock._id, step, number)
        tries = self._tries(step)
        self._counts[call, tries] += 1
        count = self._counts[call, tries]
        recorded = self._attempt.status.leases.misses.get(call)
        if recorded is None or (recorded.tries, recorded.count) < (tries, count):
            self._unrecorded[call] = LockMissed(*call, tries, count, lock.name, holder, self._effects())

    def record_before(self, operation: Operation) -> None:
        """Record the misses from which ``operation`` may follow."""
        callers = {""}
        step = operation.parent
        while step is not None:
            callers.add(step.name)
            step = step.parent
        for call, miss in list(self._unrecorded.items()):
            if miss.step in callers:
                self._attempt.add(self._unrecorded.pop(call))
            elif miss.step in self._attempt.status.outcomes:
                del self._unrecorded[call]

    def on_failure(self, error: BaseException) -> None:
        """Let the next attempt ask again, unless the function has dealt with the miss and acted on it."""
        records = self._attempt.status.leases
        causes = {link.name for link in failures.chain(error) if isinstance(link, LockTimeout)}
        for call, miss in list(records.misses.items()):
            is_unused = miss.name in causes or miss.effects == self._effects()
            if is_unused and call not in records.by_call:
                self._attempt.add(replace(miss, count=0))

    def _tries(self, step: str) -> int:
        failed = self._attempt.status.failed_tries.get(step)
        return 0 if failed is None else failed.total

    def _effects(self) -> int:
        status = self._attempt.status
        return len(status.begun) + len(status.child_records)
