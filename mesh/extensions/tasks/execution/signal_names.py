"""Names the calls that receive or send signals, which a function may repeat as often as it likes.

Equal calls are numbered from the start of the function. A checkpoint records the counts, and a function continues with
those once it has read ``ctx.restored``. So the calls before a loop are replayed, and the loop gets new signals.
"""

from __future__ import annotations

from mesh.extensions.tasks.journal.entries import SIGNAL


class SignalNames:
    """The counts of one attempt, by the prefix that equal calls share."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        self._open: set[str] = set()

    def restore(self, saved: dict[str, int]) -> None:
        """Skip the calls that came before the checkpoint with these counts."""
        for prefix, count in saved.items():
            self._counts[prefix] = max(count, self._counts.get(prefix, 0))

    def begin(self, *call: str) -> str:
        """Return the operation for the next call that these texts describe."""
        prefix = SIGNAL + "\0".join(call)
        number = self._counts.get(prefix, 0) + 1
        self._counts[prefix] = number
        operation = f"{prefix}/{number}"
        self._open.add(operation)
        return operation

    def end(self, operation: str) -> None:
        self._open.discard(operation)

    def repeat(self, operations: list[str]) -> None:
        """Count these calls again, since the next try of their step repeats them."""
        for operation in operations:
            if operation.startswith(SIGNAL):
                _rewind(self._counts, operation)

    def changes_from(self, saved: dict[str, int]) -> dict[str, int]:
        """Return the counts that a checkpoint has to record now, if the earlier ones have recorded ``saved``."""
        counts = dict.fromkeys(saved, 0) | self._counts
        # The value of the checkpoint cannot include a signal for which another branch still waits.
        for operation in self._open:
            _rewind(counts, operation)
        return {prefix: count for prefix, count in counts.items() if count != saved.get(prefix, 0)}


def _rewind(counts: dict[str, int], operation: str) -> None:
    prefix, _, number = operation.rpartition("/")
    counts[prefix] = min(counts.get(prefix, 0), int(number) - 1)
