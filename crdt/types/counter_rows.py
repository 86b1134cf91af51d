"""The state that counters have in common: one row per actor, and the part of it that was removed."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, ClassVar, TypeAlias

import msgspec

from crdt.core.causal import Clock, Needs, Op, Owner, Rows, Seen, Store, check_limits, covers, read_limits, write_limits
from crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from crdt.core.errors import InvalidBytes
from crdt.core.path import Path

Sums: TypeAlias = tuple[int, int, Mapping[int, int]]  # as of which operation; the total; handed over, by receiver
NOTHING: Sums = (0, 0, {})


class Row(msgspec.Struct, gc=False, eq=False):
    """What one actor did to a counter. Only the actor's own operations change it. It holds only numbers, so the
    garbage collector need not track it."""

    first: int  # seq of its first operation: which row it is
    last: int  # seq of its latest
    total: int  # added less taken away
    sent: Mapping[int, int]  # handed over, by receiver: of a bounded counter only
    base: Sums  # what the latest removal saw of it

    @property
    def is_spent(self) -> bool:
        """Whether nothing of it counts any more."""
        return self.last <= self.base[0]

    def sums(self) -> Sums:
        """It as it is now."""
        return self.last, self.total, self.sent

    def copy(self) -> Row:
        return Row(self.first, self.last, self.total, self.sent, self.base)


class ForgetRows(Op):
    """Forget rows that count no more, for good: who (0 for oneself, else a reference, plus 1), seq, who, seq, …"""

    shows: ClassVar[bool] = False
    rows: list[int]

    def perform(self, store: RowStore, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        spent = store.spent()
        for index, seq in read_limits(self.rows, dot, refs).items():
            if spent.get(index) == seq:
                del store.table[index]
        return not store.table

    def check(self, needs: Needs) -> None:
        super().check(needs)
        check_limits(self.rows, needs)


class RowStore(Store):
    """A row an actor. It is *spent* once a removal saw all of it. Its actor then goes on in a new row, so that what the
    old and the new one hold is never taken for each other; and once everybody has seen that removal, and so nobody can
    name the old one with effect, it is forgotten (``garbage``).

    Join   per actor the later row; of one row the later sums and the later base. A row that one side lacks and has seen
           was forgotten. Commutative, associative, idempotent; bottom is empty.
    """

    __slots__ = ("table",)
    _forget: ClassVar[type[ForgetRows]]

    def __init__(self) -> None:
        self.table: dict[int, Row] = {}  # by actor number

    def begin(self, dot: Dot) -> Row:
        """A new row of the author of ``dot``, in place of an old one."""
        seq = dot >> INDEX_BITS
        row = self.table[dot & INDEX_MASK] = Row(seq, seq, 0, NOTHING[2], NOTHING)
        return row

    def recount(self) -> None:
        """Rows were changed at will: what is summed up from them is to be made anew."""

    def is_spent(self, index: int) -> bool:
        """Whether there is a row of that actor, and nothing of it counts any more."""
        row = self.table.get(index)
        return row is not None and row.last <= row.base[0]

    def spent(self) -> dict[int, int]:
        """Rows that count no more: the seq of their latest operation, by actor number."""
        return {index: row.last for index, row in self.table.items() if row.is_spent}

    def is_live(self) -> bool:
        return any(not row.is_spent for row in self.table.values())

    def is_bottom(self) -> bool:
        return not self.table

    def dots(self) -> Iterator[Dot]:
        for index, row in self.table.items():
            yield row.last << INDEX_BITS | index

    # -- removing --------------------------------------------------------------------------------------------------

    def rows(self) -> Rows:
        return {index: row.sums() for index, row in self.table.items() if not row.is_spent}

    def write_row(self, row: tuple[Any, ...], ref: Callable[[int], int]) -> list[Any]:
        seq, total, sent = row
        return [seq, wide(total), *(each for to, moved in sent.items() for each in (ref(to), wide(moved)))]

    def read_row(self, plain: Sequence[Any], refs: Sequence[int]) -> tuple[Any, ...]:
        sent = {refs[plain[at]]: narrow(plain[at + 1]) for at in range(2, len(plain), 2)}
        return plain[0], narrow(plain[1]), sent

    @staticmethod
    def check_row(plain: Sequence[Any], needs: Needs) -> None:
        if len(plain) < 2 or len(plain) % 2:
            raise InvalidBytes("a counter's row of another shape")
        narrow(plain[1])
        for at in range(2, len(plain), 2):
            needs.named(plain[at])
            narrow(plain[at + 1])

    def remove(self, by: Dot, seen: Seen, rows: Rows) -> None:
        own = self.table.get(by & INDEX_MASK)
        if own is not None:
            rebase(own, own.sums())
        for index, sums in rows.items():
            row = self.table.get(index)
            if row is not None and sums[0] >= row.first:
                rebase(row, sums)
        self.recount()

    def removed_count(self) -> int:
        return len(self.spent())

    def garbage(self) -> list[Any]:
        return [self.spent()]

    def forgetting(self, found: Any, clock: Clock, path: Path, doc: Owner) -> Iterator[tuple[Op, int]]:
        still = self.spent()
        rows = {index: seq for index, seq in found.items() if still.get(index) == seq}
        if rows:
            yield self._forget(path, write_limits(rows, doc)), len(rows)

    # -- whole states ----------------------------------------------------------------------------------------------

    def join(self, other: RowStore, mine: Clock, theirs: Clock) -> None:
        table = self.table
        for index, row in list(table.items()):
            if index not in other.table and covers(theirs, row.last << INDEX_BITS | index):
                del table[index]
        for index, row in other.table.items():
            own = table.get(index)
            if own is None:
                if not covers(mine, row.last << INDEX_BITS | index):
                    table[index] = row
            elif row.first > own.first:
                table[index] = row
            elif row.first == own.first:
                if row.last > own.last:
                    own.last, own.total, own.sent = row.sums()
                rebase(own, row.base)
        self.recount()

    def copy(self) -> Any:
        twin = type(self)()
        twin.table = {index: row.copy() for index, row in self.table.items()}
        twin.recount()
        return twin

    def memento(self, op: Any, dot: Dot, refs: Sequence[int]) -> Any:
        own = self.table.get(dot & INDEX_MASK)
        return dict(self.table), dot & INDEX_MASK, None if own is None else own.copy()

    def restore(self, memento: Any) -> None:
        self.table, own, row = memento
        if row is not None:
            self.table[own] = row
        self.recount()


def rebase(row: Row, base: Sums) -> None:
    """A removal saw ``base`` of ``row``; the later one counts."""
    if base[:2] > row.base[:2]:
        row.base = base


def wide(number: int) -> int | bytes:
    """A sum as it travels: MessagePack's integers end at 64 bits, sums of many do not."""
    if -(1 << 63) <= number < 1 << 63:
        return number
    return number.to_bytes(number.bit_length() // 8 + 1, "big", signed=True)


def narrow(number: int | bytes) -> int:
    """Back from ``wide``. Raises ``InvalidBytes``."""
    if type(number) is int:
        return number
    if not isinstance(number, bytes) or not 8 <= len(number) <= 24:
        raise InvalidBytes("a sum out of bounds")
    return int.from_bytes(number, "big", signed=True)
