"""The state that the counter and the bounded counter share: one row of running totals for each actor.

A removal cannot simply delete a row, because a concurrent increment must survive it, and the row has only the sum. So
it records the totals that it saw as the row's baseline. Only what was added beyond the baseline counts.

A row is *spent* when its baseline includes its last operation. An actor that finds its row spent begins a new one. So
that actor may discard the old row. No other may: the row's own actor may not have seen the removal, and continue it.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, ClassVar, NamedTuple

import msgspec

from gossamer.crdt.core.causal import (
    Clock,
    Needs,
    Op,
    Owner,
    Rows,
    Seen,
    Store,
    check_limits,
    covers,
    read_limits,
    write_limits,
)
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.path import Path


class Sums(NamedTuple):
    """The totals of a row as they were after the operation ``seq``."""

    seq: int
    total: int
    sent: Mapping[int, int]


NOTHING = Sums(0, 0, {})


class Row(msgspec.Struct, gc=False, eq=False):
    """What one actor did to a counter. It holds only numbers, so Python's garbage collector need not track it."""

    first: int  # the sequence number of its first operation, which distinguishes it from the actor's earlier rows
    last: int  # that of its latest operation
    total: int  # increments minus decrements
    # The rights that a bounded counter has transferred, by receiver. Copies and baselines share this mapping, so it is
    # replaced instead of changed.
    sent: Mapping[int, int]
    base: Sums  # the baseline

    @property
    def is_spent(self) -> bool:
        """Whether all its operations have been removed."""
        return self.last <= self.base.seq

    def sums(self) -> Sums:
        return Sums(self.last, self.total, self.sent)

    def advance_base(self, seen: Sums) -> None:
        """Record what a removal saw. The one that saw most wins, so removals may arrive in any order."""
        if (seen.seq, seen.total) > (self.base.seq, self.base.total):
            self.base = seen

    def copy(self) -> Row:
        return Row(self.first, self.last, self.total, self.sent, self.base)


class ForgetRows(Op):
    """Discard spent rows. An actor names only its own. In stored logs it may also name those of others."""

    shows: ClassVar[bool] = False
    rows: list[int]  # the actor and last sequence number of each, encoded by ``write_limits``

    def perform(self, store: RowStore, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        spent = store.spent()
        for index, seq in read_limits(self.rows, dot, refs).items():
            if spent.get(index) == seq:  # otherwise the actor has written since, or the row is already discarded
                del store.table[index]
        return not store.table

    def check(self, needs: Needs) -> None:
        super().check(needs)
        check_limits(self.rows, needs)


class RowStore(Store):
    """The latest row of each actor.

    Join   of two rows of one actor, the newer wins. Two copies of one row give the later totals and the later baseline.
           Commutative, associative and idempotent; bottom is empty.
    """

    __slots__ = ("table",)
    _forget: ClassVar[type[ForgetRows]]

    def __init__(self) -> None:
        self.table: dict[int, Row] = {}  # by actor number

    def begin(self, dot: Dot) -> Row:
        """Begin and return a row for the author of ``dot``. It replaces that actor's old row."""
        seq = dot >> INDEX_BITS
        row = Row(seq, seq, 0, NOTHING.sent, NOTHING)
        self.table[dot & INDEX_MASK] = row
        return row

    def recount(self) -> None:
        """Recompute what a subclass caches, after the rows have changed."""

    def is_spent(self, index: int) -> bool:
        """Whether the actor ``index`` has a spent row."""
        row = self.table.get(index)
        return row is not None and row.last <= row.base.seq

    def spent(self) -> dict[int, int]:
        """Return the last sequence number of each spent row, by actor number."""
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
        plain = [seq, encode_total(total)]
        for receiver, amount in sent.items():
            plain += (ref(receiver), encode_total(amount))
        return plain

    def read_row(self, plain: Sequence[Any], refs: Sequence[int]) -> tuple[Any, ...]:
        seq, total = plain[:2]
        sent = {refs[plain[at]]: decode_total(plain[at + 1]) for at in range(2, len(plain), 2)}
        return seq, decode_total(total), sent

    @staticmethod
    def check_row(plain: Sequence[Any], needs: Needs) -> None:
        if len(plain) < 2 or len(plain) % 2:
            raise InvalidBytes("malformed counter row")
        decode_total(plain[1])
        for at in range(2, len(plain), 2):
            needs.named(plain[at])
            decode_total(plain[at + 1])

    def remove(self, by: Dot, seen: Seen, rows: Rows) -> None:
        # The author of the removal has seen its own row in full, so the operation does not carry that one.
        own = self.table.get(by & INDEX_MASK)
        if own is not None:
            own.advance_base(own.sums())
        for index, (seq, total, sent) in rows.items():
            row = self.table.get(index)
            # The totals of an earlier row must not be subtracted from this one, which began at zero.
            if row is not None and seq >= row.first:
                row.advance_base(Sums(seq, total, sent))
        self.recount()

    def removed_count(self) -> int:
        return len(self.spent())

    def forget_own_row(self, path: Path, doc: Owner) -> Op:
        """Return the next operation of ``doc``, which discards its actor's row. That row must be spent."""
        return self._forget(path, write_limits({doc.index: self.table[doc.index].last}, doc))

    # -- whole states ----------------------------------------------------------------------------------------------

    def join(self, other: RowStore, mine: Clock, theirs: Clock) -> None:
        table = self.table
        # A side that has seen a row and lacks it has discarded it. The join must not bring it back.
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
                    own.last = row.last
                    own.total = row.total
                    own.sent = row.sent
                own.advance_base(row.base)
        self.recount()

    def copy(self) -> Any:
        clone = type(self)()
        clone.table = {index: row.copy() for index, row in self.table.items()}
        clone.recount()
        return clone

    def memento(self, op: Any, dot: Dot, refs: Sequence[int]) -> Any:
        # An operation changes only its author's row in place, so the others need no copy.
        author = dot & INDEX_MASK
        table = dict(self.table)
        if author in table:
            table[author] = table[author].copy()
        return table

    def restore(self, memento: Any) -> None:
        self.table = memento
        self.recount()


def encode_total(number: int) -> int | bytes:
    """Return the wire form of a total. One that exceeds MessagePack's 64 bits becomes bytes."""
    if -(1 << 63) <= number < 1 << 63:
        return number
    return number.to_bytes(number.bit_length() // 8 + 1, "big", signed=True)


def decode_total(number: int | bytes) -> int:
    """Decode the result of ``encode_total``. Raises ``InvalidBytes``."""
    if type(number) is int:
        return number
    if not isinstance(number, bytes) or not 8 <= len(number) <= 24:
        raise InvalidBytes("malformed CRDT data: counter total is out of range")
    return int.from_bytes(number, "big", signed=True)
