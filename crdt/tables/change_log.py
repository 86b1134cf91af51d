"""Lists the records of a table that have changed since an earlier request, so that a client need not read all again."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeAlias

Position: TypeAlias = tuple[bytes, int]  # the name of a log, and the number of ids that were added to it

START: Position = (b"", 0)  # in no log
NAME_BYTES = 16
IDS_MAX = 20_000  # the most ids in a log. A reader that is over half of this behind may have to read all records


class ChangeLog:
    """The ids of the latest writes, in memory. It records nothing before the first call of ``begin``."""

    def __init__(self) -> None:
        self._name = b""
        self._ids: list[str] = []
        self._dropped = 0

    def begin(self, entropy: Callable[[int], bytes]) -> None:
        """Record from now on. The name is random, since a position from another member or process must never match."""
        self._name = self._name or entropy(NAME_BYTES)

    def add(self, ids: Sequence[str]) -> None:
        if not self._name:
            return
        self._ids += ids
        if len(self._ids) > IDS_MAX:
            excess = len(self._ids) - IDS_MAX // 2
            del self._ids[:excess]
            self._dropped += excess

    def reset(self) -> None:
        """Note that any record may have changed."""
        self._dropped += len(self._ids) + 1
        self._ids = []

    def since(self, position: Position) -> tuple[Position, list[str] | None]:
        """Return the present position, and the ids that were added after ``position``, or None if that is unknown."""
        name, number = position
        is_known = bool(name) and name == self._name and number >= self._dropped
        ids = [*dict.fromkeys(self._ids[number - self._dropped :])] if is_known else None
        return (self._name, self._dropped + len(self._ids)), ids
