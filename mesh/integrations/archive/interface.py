"""``Archive``: the interface that database drivers implement, with its row and query types."""

from collections.abc import Iterable, Sequence
from typing import Annotated, Any, Literal, Protocol, TypeAlias, runtime_checkable

import msgspec
from msgspec import Meta, Struct

from gossamer.mesh.integrations.archive.errors import RowRefused

Kind: TypeAlias = Literal["task", "event", "call", "key"]
KINDS: tuple[Kind, ...] = ("task", "event", "call", "key")

TIME_MS_MAX = 253_402_300_799_000  # the end of the year 9999, which every database can store

Time: TypeAlias = Annotated[int, Meta(ge=0, le=TIME_MS_MAX)]
Position: TypeAlias = tuple[Time, str]


class ArchiveRow(Struct, array_like=True, frozen=True):
    """A finished task, an event of one, a call of an agent, or a key of a mirrored space.

    - ``kind``: "task", "event", "call" or "key".
    - ``row_id``: unique within the kind. It is printable ASCII without spaces, and has no meaning.
    - ``version``: of two rows with the same ``row_id``, the one with the higher version counts.
    - ``at_ms``: when it ended, happened or was written, in milliseconds since 1970.
    - ``id``: of the task; for a call, of its trace; for a key, the key.
    - ``name``: of the task, the called function or the space.
    - ``state``: of the task. A call is "completed" or "failed", and a key "present" or "deleted".
    - ``value``: a dict with the details; for a key, its value.

    A value above 96 KiB is archived as ``{"$large": SIZE}``, except in a mirror. Events beyond 4 MiB of a task's
    journal are left out.

    In a database, the column ``packed`` has the exact row as MessagePack. The other columns are a copy for queries, in
    which NUL becomes ``␀`` and levels beyond 64 become ``…``. SQL has bytes as ``{"$bytes": BASE64}`` and infinity as
    ``{"$float": "inf"}``. MongoDB has full-width forms of ``.`` and ``$`` in keys, and decimals for integers from 2^63.
    """

    kind: Kind
    row_id: str
    version: int
    at_ms: Time
    id: str
    name: str
    state: str
    value: Any

    @property
    def position(self) -> Position:
        """Queries return rows in descending order of this."""
        return self.at_ms, self.row_id

    def pack(self) -> bytes:
        """The whole row as MessagePack, in which no value changes. Raises ``RowRefused``."""
        try:
            return _encode(self)
        except (OverflowError, RecursionError, TypeError, ValueError) as wrong:
            raise RowRefused(f"the row's value cannot be encoded: {wrong}") from None

    @staticmethod
    def unpack(packed: bytes) -> ArchiveRow:
        """The row that ``pack`` has encoded. Raises ``ValueError``."""
        return _decode(packed)


class ArchiveQuery(Struct, array_like=True, frozen=True):
    """The newest ``limit`` rows of one kind that pass all filters. An empty filter passes all.

    ``id`` is the beginning of an id. ``since_ms`` is the earliest time. ``before`` is the ``position`` of the last row
    of the previous page.
    """

    kind: Kind = "task"
    id: str = ""
    name: str | None = None
    states: tuple[str, ...] = ()
    since_ms: Time = 0
    before: Position | None = None
    limit: Annotated[int, Meta(ge=1)] = 100

    def matches(self, row: ArchiveRow) -> bool:
        """Whether ``row`` passes the filters."""
        return (
            row.kind == self.kind
            and row.id.startswith(self.id)
            and self.name in (None, row.name)
            and (not self.states or row.state in self.states)
            and row.at_ms >= self.since_ms
            and (self.before is None or row.position < self.before)
        )

    def select(self, rows: Iterable[ArchiveRow]) -> list[ArchiveRow]:
        """The answer to this query, if ``rows`` are all that there are."""
        return sorted(filter(self.matches, rows), key=lambda each: each.position, reverse=True)[: self.limit]


class Archive(Protocol):
    """A connection to a database. Several tasks, and several nodes, use the same database at once.

    A driver is also an async context manager, which connects. A method that raises may have had a part of its effect.
    The node then connects again, and repeats the call.

    A driver may add ``async def now_ms(self)`` with the server's time, so that a node whose clock is ahead removes no
    rows too early.
    """

    async def put(self, rows: Sequence[ArchiveRow]) -> None:
        """Store each row, unless the same or a higher version is there. Return when that is durable.

        All rows have the same kind and different ``row_id``s. Raise ``RowRefused`` if the fault is in a row: the node
        then finds that row, reports it, and stores the others.
        """

    async def find(self, query: ArchiveQuery) -> list[ArchiveRow]:
        """The rows as they were stored, newest first. It must work for a user who may only read."""

    async def prune(self, kind: Kind, before_ms: int) -> None:
        """Remove the rows of ``kind`` whose ``at_ms`` is lower than ``before_ms``."""


@runtime_checkable
class HasClock(Protocol):
    """A driver whose server reports its time. A node whose own clock is ahead then removes no rows too early."""

    async def now_ms(self) -> int:
        """The server's time, in milliseconds since 1970."""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(ArchiveRow).decode


def valid_time(ms: int) -> int:
    """The nearest time that a row may have. A clock may be wrong by any amount."""
    return 0 if ms < 0 else ms if ms < TIME_MS_MAX else TIME_MS_MAX
