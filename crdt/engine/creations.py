"""A compact encoding for bulk inserts into a table, in which a change has each field name only once.

``Creations`` is the sequence of those operations, with their sequence numbers and their meaning. So all code that reads
a change sees ordinary ones. Under unused ids of a paged table, their result is stored as rows, and no object is made.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import accumulate, chain
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from gossamer.crdt.core.causal import Needs, Op
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE, Dot
from gossamer.crdt.core.errors import InvalidBytes, InvalidValue
from gossamer.crdt.core.hlc import WEAK_STAMPS
from gossamer.crdt.core.marks import RECORDS, TABLE_MARKS, is_reserved
from gossamer.crdt.core.paged import Paged
from gossamer.crdt.core.path import SHORT_KEY
from gossamer.crdt.core.rows import FIELDS_MAX, created_rows, register_bodies
from gossamer.crdt.core.value import VALUE_BYTES_MAX, Value, are_plain, check_key, pack, pack_unchecked
from gossamer.crdt.sequence.nested import InsertValues
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore, Write

RECORDS_MAX = 512  # in one change, which a replica applies in about a millisecond
NO_PARTS = pack([])  # the mark of a record that was created without parts: maps, lists, sets, texts or counters
MARKS_CACHED = 256

_Key = Annotated[str, Meta(max_length=SHORT_KEY)]


class PackedCreations(msgspec.Struct, array_like=True, gc=False, tag=109):
    """A bulk insert on the wire: one row of field values for each id. It is the only operation of its change.

    The tag lies apart from the others, since a program with types of its own may have taken the next free ones.
    """

    table: str
    fields: Annotated[tuple[_Key, ...], Meta(min_length=1, max_length=FIELDS_MAX)]
    lists: bytes  # the index of each field in which a list is a shared list. All other values are registers
    ids: Annotated[list[_Key], Meta(min_length=1, max_length=RECORDS_MAX)]
    rows: Sequence[Sequence[Any]]

    def check(self, needs: Needs) -> None:
        """Raise ``InvalidBytes``, which sends ``Change.decode`` to its full check. That calls ``checked``."""
        raise InvalidBytes("malformed change: bulk creation must be the only operation in its change")

    def checked(self) -> Creations:
        """Raises ``InvalidBytes`` unless each of its operations is valid."""
        try:
            check_key(TABLE_MARKS + self.table)
        except InvalidValue as wrong:
            raise InvalidBytes(str(wrong)) from None
        width = len(self.fields)
        has_shape = len(self.rows) == len(self.ids) == len(set(self.ids)) and {*map(len, self.rows)} == {width}
        has_fields = len(set(self.fields)) == width and len(set(self.lists)) == len(self.lists) < width
        if not has_shape or not has_fields or max(self.lists, default=0) >= width or is_reserved(self.table):
            raise InvalidBytes("malformed bulk creation")
        if not are_plain([*chain.from_iterable(self.rows)]) or len(pack_unchecked(self.rows)) > VALUE_BYTES_MAX:
            raise InvalidBytes("malformed change: bulk creation is too large or has an invalid value")
        return Creations(self)


class Creations(Sequence[Op]):
    """The operations of a bulk insert. Each record writes its registers, its non-empty lists, and then its mark."""

    __slots__ = ("_starts", "packed")

    def __init__(self, packed: PackedCreations) -> None:
        self.packed = packed
        width = len(packed.fields) + 1
        # The number of operations before each record, and then that of all.
        self._starts: Sequence[int] = range(0, width * len(packed.ids) + 1, width)
        if packed.lists:
            counts = [width - [row[at] for at in packed.lists].count([]) for row in packed.rows]
            self._starts = [*accumulate(counts, initial=0)]

    def __len__(self) -> int:
        return self._starts[-1]

    def __getitem__(self, index: Any) -> Any:
        return list(self)[index]

    def __iter__(self) -> Iterator[Op]:
        table, fields, lists, ids, rows = msgspec.structs.astuple(self.packed)
        marks = TABLE_MARKS + table
        for id, row in zip(ids, rows, strict=True):
            for at, value in enumerate(row):
                if at not in lists or type(value) is not list:
                    yield Write((table, id, fields[at]), pack_unchecked(value), ())
                elif value:
                    yield InsertValues((table, id, fields[at]), 0, [*map(pack_unchecked, value)])
            yield Write((marks, RECORDS, id), _mark_of(self._lists_in(row)) if lists else NO_PARTS, ())

    def _lists_in(self, row: Sequence[Value]) -> tuple[str, ...]:
        return tuple([self.packed.fields[at] for at in sorted(self.packed.lists) if type(row[at]) is list])

    def are_new(self, root: MapStore) -> bool:
        """Whether no id has a record or a mark. It may read blocks."""
        table = self.packed.table
        marks = root.children.get(TABLE_MARKS + table)
        maps = (root.children.get(table), marks.children.get(RECORDS) if type(marks) is MapStore else marks)
        return all(store is None or (type(store) is MapStore and not store.present(self.packed.ids)) for store in maps)

    def perform(self, root: MapStore, dot: Dot, stamp: int) -> None:
        """Store what the operations would leave, provided that ``are_new`` is true. ``dot`` is that of the first."""
        table = root.open(self.packed.table, MapStore)
        marks = root.open(TABLE_MARKS + self.packed.table, MapStore).open(RECORDS, MapStore)
        if table.paged is not None and marks.paged is not None and stamp not in WEAK_STAMPS:
            self._add_rows(table.paged, marks.paged, root.names.names[dot & INDEX_MASK], dot >> INDEX_BITS, stamp)
        elif self.packed.lists:
            for op in self:
                key, id, step = op.path  # type: ignore[str-unpack]
                holder = table.open(id, MapStore) if key == self.packed.table else marks
                op.perform(holder.open(step, op.store), dot, (), stamp)
                dot += ONE
        else:
            self._add_registers(table, marks, dot, stamp)

    def _add_registers(self, table: MapStore, marks: MapStore, dot: Dot, stamp: int) -> None:
        for id, row in zip(self.packed.ids, self.packed.rows, strict=True):
            record = MapStore(table.names)
            for field, value in zip(self.packed.fields, row, strict=True):
                record.children[field] = RegisterStore((dot, stamp, pack_unchecked(value)))
                dot += ONE
            table.children[id] = record
            marks.children[id] = RegisterStore((dot, stamp, NO_PARTS))
            dot += ONE

    def _add_rows(self, table: Paged, marks: Paged, actor: str, first: int, stamp: int) -> None:
        _, fields, lists, ids, rows = msgspec.structs.astuple(self.packed)
        seqs = [first + start for start in self._starts]
        if not lists:
            table.add_encoded(ids, created_rows(actor, stamp, fields, (), seqs, rows))
            marks.add_encoded(ids, register_bodies(actor, [seq - 1 for seq in seqs[1:]], stamp, NO_PARTS))
            return
        # The records are grouped by their lists, and by those of them that are empty and so have no operation.
        groups: dict[tuple[tuple[str, ...], bytes], list[int]] = {}
        for number, row in enumerate(rows):
            groups.setdefault((self._lists_in(row), bytes([at for at in lists if row[at] == []])), []).append(number)
        for (listed, empty), numbers in groups.items():
            kept = [at for at in range(len(fields)) if at not in empty]
            names = tuple([fields[at] for at in kept])
            records = [[rows[number][at] for at in kept] for number in numbers]
            group = [ids[number] for number in numbers]
            mark = _mark_of(listed)
            table.add_encoded(group, created_rows(actor, stamp, names, listed, map(seqs.__getitem__, numbers), records))
            marks.add_encoded(group, register_bodies(actor, [seqs[it + 1] - 1 for it in numbers], stamp, mark))


@lru_cache(MARKS_CACHED)
def _mark_of(lists: tuple[str, ...]) -> bytes:
    """The mark of a record whose only parts are these lists (``tables.reading``)."""
    return pack([[[field], "list"] for field in lists])
