"""``Records``: the interface to replicated records."""

from __future__ import annotations

import builtins
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol

from mesh.transport.identity import NodeId

if TYPE_CHECKING:
    from mesh.core.membership import Member

COPIES = 3

Epoch = tuple[int, str]  # compared as a pair: a number, and the id of the node that owns the record in it
UNOWNED: Epoch = (0, "")


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry of a record. Entries are numbered from 1 without gaps."""

    seq: int
    epoch: Epoch
    body: Any


@dataclass(slots=True)
class Record:
    """A log with one writer at a time, and notes that any node can add.

    ``head`` is a small dict that each append replaces; listings show it. ``notes`` holds values by name, such as a
    command or an answer, and the first value under a name is final. ``is_closed`` means that no entry follows. A closed
    record expires after an hour, or after ``head["keep_s"]`` seconds. ``copies`` is the number of members that had it
    on disk when this call created it. Members without a disk count if no member has one.
    """

    kind: str
    id: str
    epoch: Epoch = UNOWNED
    seq: int = 0
    head: dict[str, Any] = field(default_factory=dict)
    is_closed: bool = False
    entries: list[Entry] = field(default_factory=list)
    notes: dict[str, Any] = field(default_factory=dict)
    copies: int = 0


class Records(Protocol):
    """Access to records from any node. Errors are ``MeshError``s that name the record and the keepers that were asked.

    A write returns the number of members that have it on disk, which is at least one. It raises ``RecordFenced`` if a
    keeper saw a higher epoch, and ``KeepersUnreachable`` if none answers. A cancelled write may or may not take effect.
    """

    async def create(self, kind: str, id: str, body: Any, *, head: dict[str, Any], copies: int = COPIES) -> Record:
        """Create a record with one entry, unless it exists. Returns the current record in both cases."""

    async def claim(self, id: str, epoch: Epoch) -> Record:
        """Take ownership and return the whole record. Writes under a lower epoch are refused from now on."""

    async def append(
        self, id: str, bodies: Sequence[Any], *, epoch: Epoch, after: int, head: dict[str, Any], close: bool = False,
        first: bool = False,
    ) -> int:  # fmt: skip
        """Append at least one entry, numbered from ``after + 1``. Retrying with the same entries is safe.

        ``first`` means that the epoch was not claimed. This call then claims it, unless the record has another owner.
        So a short record takes only two writes.
        """

    async def note(self, id: str, name: str, body: Any) -> Any:
        """Add a note unless one of that name exists. Returns the value that is stored under the name."""

    async def read(self, id: str, after: int = 0) -> Record:
        """Return the record with its entries after ``after``. Raises ``UnknownRecord``."""

    async def more(self, id: str, after: int) -> Record:
        """Wait until the record has entries after ``after`` or is closed, and return it with those entries."""

    def follow(self, id: str, after: int = 0) -> AsyncGenerator[Record, None]:
        """Yield the record now and after each change, with only the new entries, until it is closed.

        This continues when keepers fail. If both sides of a partition wrote, the winning entries are yielded with the
        numbers of those that they replace, and a higher epoch.
        """

    async def list(self, kind: str) -> tuple[builtins.list[Record], builtins.list[Member]]:
        """Return all records of a kind, without entries, and the members that did not answer."""

    def list_local(self, kind: str) -> Iterator[Record]:
        """Return the open records of a kind that this node keeps, without entries. This sends no request."""

    def is_former(self, id: str) -> bool:
        """Whether the record was on this node's disk at its start. Other nodes may have changed it since."""

    def beginning(self, id: str) -> bytes:
        """Return an open local record's first entry as MessagePack if it is small and the only one; else no bytes."""

    def keepers(self, id: str) -> builtins.list[NodeId]:
        """Return the record's keepers among the live members, by rank. Only the first one acts for the record."""

    def acts_for(self, id: str) -> bool:
        """Whether this node is the first keeper."""

    def on_first(self, kind: str, callback: Callable[[], object]) -> None:
        """Call ``callback`` once, when this node first keeps a record of this kind since its start."""

    def on_change(self, kind: str, callback: Callable[[Record], object]) -> Callable[[], None]:
        """Call ``callback`` when a record of this kind changes that this node acts for.

        Returns a function that removes the callback.
        """
