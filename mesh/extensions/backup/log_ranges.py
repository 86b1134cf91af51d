"""Finds the writes that a backup would contain, but that no writer could obtain after a restore.

A writer accepts signed frames from any member, but a snapshot only from another writer. So what a reader has compacted
counts only if a writer in the backup has it too, or another reader still has the frames.

This compares what the members store. Whether a writer has already refused a snapshot would depend on timing.
"""

from collections.abc import Iterable


class LogRanges:
    """The parts of each log that the members of a backup can send to a writer."""

    def __init__(self) -> None:
        self._ranges: dict[tuple[str, str], set[tuple[int, int]]] = {}

    def add(self, stream: str, actor: str, after: int, upto: int) -> None:
        """Record that a member has a log as far as ``upto``, and can send the part that follows ``after``."""
        self._ranges.setdefault((stream, actor), set()).add((after, upto))

    def streams_with_gaps(self) -> set[str]:
        return {stream for (stream, _), ranges in self._ranges.items() if _has_gap(ranges)}


def _has_gap(ranges: Iterable[tuple[int, int]]) -> bool:
    reached = 0
    for after, upto in sorted(ranges):
        if after > reached:
            return True
        reached = max(reached, upto)
    return False
