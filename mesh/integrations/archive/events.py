"""The event that reports rows which could not be archived."""

from dataclasses import dataclass
from typing import ClassVar

from gossamer.mesh.protocol.facts import Fact

__all__ = ["ArchiveRowsLost"]


@dataclass(frozen=True, slots=True)
class ArchiveRowsLost(Fact):
    """This node could not archive ``count`` tasks, events, calls or keys. Other keepers may have archived them.

    ``reason`` is that of the last one. The event comes at most once in 10 seconds.
    """

    name: ClassVar[str] = "archive.rows_lost"
    level: ClassVar[str] = "warning"
    count: int
    reason: str
