"""The fast path for creating records with any parts: nested models, dicts, lists, sets, texts and counters.

Under an unused id there is nothing to look up, to compare or to remove. So the operations follow from the shape and the
value alone. They are those of ``writing``, which creates all other records.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import Any

import msgspec

from gossamer.crdt.core.causal import Op
from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.marks import PARTS, RECORDS, TABLE_MARKS, is_reserved
from gossamer.crdt.core.path import SHORT_KEY
from gossamer.crdt.core.value import DEPTH_MAX, Value, check_key, pack
from gossamer.crdt.engine.change import CHANGE_BYTES_MAX
from gossamer.crdt.engine.creations import MARKS_CACHED, RECORDS_MAX
from gossamer.crdt.engine.new_entries import write_creations
from gossamer.crdt.engine.packing import packed
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.sequence.nested import InsertObjects, InsertValues
from gossamer.crdt.tables.flat import may_bypass, unused
from gossamer.crdt.tables.item_marks import ITEMS, LACKS, Fields, insertion_key, mark_value
from gossamer.crdt.tables.shape import Shape
from gossamer.crdt.types.add_wins_set import Put
from gossamer.crdt.types.counter import AMOUNT_MAX, Increment
from gossamer.crdt.types.register import Write
from gossamer.crdt.types.text import InsertText

# The size of the operations of one record. Beyond it, ``writing`` may split a list or a text into several insertions.
RECORD_BYTES_MAX = 64 << 10
BATCH_BYTES = 128 << 10  # a change ends with the record at which its operations reach this size
OVERHEAD_BYTES = 16 << 10  # what a change of one record may take besides these operations

type _Path = tuple[Any, ...]  # in wire form
type _Part = tuple[Any, ...]  # a ``RecordPart``, without an amount of 0

_encode = msgspec.msgpack.Encoder().encode


def create_records(doc: DocumentWriter, key: str, shape: Shape, ids: list[str], plains: list[Value]) -> int:
    """Create the first records, and return how many. That is 0 if the first one needs ``writing``.

    They are one change, or a part of the open transaction. A document that may not pack creates only one.
    """
    if not may_bypass(doc) or is_reserved(key):
        return 0
    candidates = unused(doc, key, ids[: RECORDS_MAX if doc.may_pack else 1])
    creator = _Creator(key, shape, doc.actor, doc.upcoming)
    size = 0
    count = 0
    for id, plain in zip(candidates, plains, strict=False):
        added = None if size >= BATCH_BYTES else creator.add(id, plain, RECORD_BYTES_MAX)
        if added is None:
            break
        size += added
        count += 1
    if count:
        write_creations(doc, key, ids[:count], creator.ops, len(ids))
    return count


def surely_fits(doc: DocumentWriter, key: str, shape: Shape, id: str, plain: Value) -> bool:
    """Whether the record is valid, and one change can create it. If not, only ``writing`` has the error."""
    creator = _Creator(key, shape, doc.actor, doc.upcoming)
    return creator.add(id, plain, CHANGE_BYTES_MAX - OVERHEAD_BYTES) is not None


class _Creator:
    """Collects the ``ops`` that create records of the table ``key``. The first has the sequence number ``first``."""

    def __init__(self, key: str, shape: Shape, actor: str, first: int) -> None:
        self.ops: list[Op] = []
        self._key = key
        self._marks = TABLE_MARKS + key
        self._shape = shape
        self._actor = actor
        self._first = first

    def add(self, id: str, plain: Value, bytes_max: int) -> int | None:
        """Add the operations of a record, and return their size. If it is invalid or too large, only return None."""
        start = len(self.ops)
        try:
            self._add_record(id, plain)
            size = len(_encode(packed(self.ops[start:])))
            if size <= bytes_max:
                return size
        except InvalidValue, UnicodeEncodeError:
            pass
        del self.ops[start:]
        return None

    def _add_record(self, id: str, plain: Value) -> None:
        if type(plain) is not dict:
            raise InvalidValue("a record must have fields")
        parts: list[_Part] = []
        has_register = self._add_map((self._key, id), self._shape, plain, parts)
        if not has_register:
            parts.append(((), "map"))  # it would vanish once its parts are empty
        self.ops.append(Write((self._marks, RECORDS, id), _record_mark(tuple(parts)), ()))

    def _add_map(self, above: _Path, shape: Shape, fields: dict[str, Value], parts: list[_Part] | None) -> bool:
        """Returns whether one of the fields is a register. ``parts`` is None in an item, whose parts no mark lists."""
        if len(above) >= DEPTH_MAX - 1:
            raise InvalidValue("objects are nested too deeply")
        has_register = False
        for key, value in fields.items():
            if type(key) is not str or len(key) > SHORT_KEY:
                check_key(key)
            if parts is None and key == LACKS and shape.fields:
                continue
            path = (*above, key)
            field = shape.at(key)
            kind = field.kind if field.kind == "register" else field.kind_for(value)
            if kind == "register":
                self.ops.append(Write(path, pack(value), ()))
                has_register = True
                continue
            if parts is not None:
                parts.append((path[2:], kind, value) if kind == "counter" and value else (path[2:], kind))
            if kind == "map":
                self._add_map(path, field, value, parts)
            elif value:
                self._add_object(path, field, value)
        return has_register

    def _add_object(self, path: _Path, shape: Shape, value: Value) -> None:
        """Add a list, a set, a text or a counter that is not empty."""
        match shape.kind:
            case "list" if shape.entries is not None and dict in map(type, value):
                self._add_items(path, shape.entries, value)
            case "list":
                self.ops.append(InsertValues(path, 0, [*map(pack, value)]))
            case "set":
                self.ops += [Put(path, element, True, ()) for element in sorted({*map(pack, value)})]
            case "text":
                self.ops.append(InsertText(path, 0, value))
            case _:
                if abs(value) > AMOUNT_MAX:
                    raise InvalidValue("the amount is out of range")
                self.ops.append(Increment(path, value))

    def _add_items(self, path: _Path, item: Shape, values: Sequence[Value]) -> None:
        if {*map(type, values)} != {dict}:
            raise InvalidValue("items and plain values take several insertions")
        seq = self._first + len(self.ops)
        self.ops.append(InsertObjects(path, 0, ["map"] * len(values)))
        for offset, fields in enumerate(values):
            self._add_map((*path, (0, seq, offset)), item, fields, None)
        if item.fields:
            _, id, *_ = path
            mark = (self._marks, PARTS, id, ITEMS, insertion_key((self._actor, seq, 0)))
            self.ops.append(Write(mark, _item_mark(item.part_paths), ()))


@lru_cache(MARKS_CACHED)
def _record_mark(parts: tuple[_Part, ...]) -> bytes:
    return pack([[list(path), *rest] for path, *rest in parts])


@lru_cache(MARKS_CACHED)
def _item_mark(fields: Fields) -> bytes:
    return pack(mark_value(fields))
