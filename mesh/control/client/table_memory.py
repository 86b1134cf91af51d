"""What a client remembers of its tables."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary, WeakSet

from gossamer.crdt.tables.audit import Audit
from gossamer.crdt.tables.listing import Listing
from gossamer.crdt.tables.model import Model
from gossamer.crdt.tables.unfit import UnfitLog
from gossamer.mesh.base.errors import SpaceNotReady
from gossamer.mesh.control.client.direct_reads import DirectReads
from gossamer.transport.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from gossamer.mesh.control.client.table_reads import TableReads

CHECKED_MAX = 256  # statements that need not be compiled twice at their next use


@dataclass(eq=False)
class LaterIds:
    """The ids that a loop over ``table`` has yet to read. They are read before a write, which the loop must not see."""

    table: TableReads[Any]
    after: str
    ids: Listing | None = None


@dataclass(slots=True)
class TableMemory:
    """State that all table handles of a client share, so that a program can open a table anew for each use."""

    latest_writes: dict[str, tuple[str, int]] = field(default_factory=dict)  # an actor and a sequence number, by space
    unfit: dict[tuple[str, str], UnfitLog] = field(default_factory=dict)  # by space and key
    trash_tables: set[tuple[str, str]] = field(default_factory=set)  # those opened with a trash, by space and key
    sql_warnings: set[tuple[str, str, str]] = field(default_factory=set)  # the space, key and cause of those logged
    handles: dict[str, dict[str, TableReads[Any]]] = field(default_factory=dict)  # the last opened, by space and key
    # The last opened with each constraint, by space, and by key and fields.
    unique: dict[str, dict[tuple[str, tuple[str, ...]], TableReads[Any]]] = field(default_factory=dict)
    statements: BoundedDict[object, Any] = field(default_factory=lambda: BoundedDict(CHECKED_MAX))  # see ``sql``
    later_ids: WeakSet[LaterIds] = field(default_factory=WeakSet)  # those without ``ids``
    direct: DirectReads = field(default_factory=DirectReads)
    audits: WeakKeyDictionary[Model, dict[tuple[str, str], Audit]] = field(default_factory=WeakKeyDictionary)
    directory: Callable[[], str] | None = None  # with ``node=``: returns the name that all its clients have for it

    @contextmanager
    def handling_refusals(self, space: str) -> Iterator[None]:
        """Forget the client's latest write if the member lacks it, so that only one request fails for that."""
        try:
            yield
        except SpaceNotReady:
            self.latest_writes.pop(space, None)  # its member may never return
            raise
