"""Implements ``unique=``: refuses local writes that would repeat a value, and finds the repeats that merges have made.

Values are those of the outline's columns, so a node decides alike for its own program and for a client. Only a record
whose values change is checked. Otherwise the duplicates from a merge could no longer be edited.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Hashable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, time
from decimal import Decimal
from typing import TYPE_CHECKING, TypeAlias

from gossamer.crdt.core.errors import Duplicate, InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.mirror.index import Index, index_of
from gossamer.crdt.tables.cells import Cell
from gossamer.crdt.tables.columns import StoredColumn, stored_columns
from gossamer.crdt.tables.described_model import outlined
from gossamer.crdt.tables.listing import Row, unpack_record
from gossamer.crdt.tables.model import Model, PlainModel
from gossamer.crdt.tables.outlined_model import OutlinedModel
from gossamer.crdt.tables.reading import ABSENT
from gossamer.crdt.tables.shape import REGISTER
from gossamer.crdt.tables.spelling import meaning
from gossamer.crdt.typed.fields import pydantic_leaf

if TYPE_CHECKING:
    from gossamer.crdt.mirror.equal_rows import EqualRows

type Unique = str | Iterable[str | Sequence[str]]  # the argument of ``table()``
Fields: TypeAlias = tuple[str, ...]
type Values = tuple[Hashable, ...]  # one for each field of a constraint
type Holders = dict[Values, list[str]]  # the ids of the records that have each

CONSTRAINTS_MAX = 32  # of one table. Each costs an index
HOLDERS_MAX = 100  # stored records that a refusal names, and records of the write


class Constraint:
    """No two records of the table ``key`` may be equal in all these ``fields``. Raises ``InvalidValue``."""

    def __init__(self, key: str, model: OutlinedModel, fields: Fields) -> None:
        if not fields or len(set(fields)) < len(fields):
            raise InvalidValue(f"a unique combination must have one or more different fields, got {fields!r:.80}")
        self.key = key
        self.model = model
        self.fields = fields
        self.columns = [_comparable_column(model, name) for name in fields]

    def values_of(self, plain: Value) -> Values | None:
        """Return the values of a stored record, or None if one of them is None, NaN or missing."""
        if plain is ABSENT:
            return None
        values: list[Hashable] = []
        for column in self.columns:
            try:
                value = column.value(plain)
            except InvalidValue:
                # The class may still accept it, as with a serializer of its own.
                stored = plain.get(column.field.key) if type(plain) is dict else None
                if stored is None:
                    return None
                values.append(_Unfit(stored))
                continue
            if type(value) is not str and column.cell(value) is None:
                return None
            values.append(_Nested(value) if type(value) in (list, dict) else value)
        return tuple(values)

    def index(self, doc: DocumentWriter) -> Index:
        index = index_of(doc, self.key)
        index.use(self.model, self.fields[:1])
        return index

    def holders(self, doc: DocumentWriter, wanted: Iterable[Values]) -> Holders:
        """Look up the records that have these values. The result may have further ones."""
        cells = [*dict.fromkeys(map(self._cells_of, wanted))]
        if not cells:
            return {}
        return self._search(doc, lambda rows: rows.with_cells(cells))

    def duplicates(self, doc: DocumentWriter) -> list[Duplicate]:
        """Return one for each group of equal records, in the order of their ids."""
        holders = self._search(doc, lambda rows: rows.repeated())
        repeated = {values: ids for values, ids in holders.items() if len(ids) > 1}
        groups = [self.duplicate(values, ids, f"{len(ids)} records have it") for values, ids in repeated.items()]
        return sorted(groups, key=lambda group: group.ids)

    def duplicate(self, values: Values, ids: Sequence[str], problem: str) -> Duplicate:
        shown = " with ".join(f"{name} {value!r:.80}" for name, value in zip(self.fields, values, strict=True))
        return Duplicate(f"{shown} must be unique in the table {self.key!r}, but {problem}", self.key, self.fields, ids)

    def _cells_of(self, values: Values) -> tuple[Cell, ...]:
        return tuple(map(_cell_of, self.columns, values))

    def _search(self, doc: DocumentWriter, select: Callable[[EqualRows], Iterable[Row]]) -> Holders:
        from gossamer.crdt.mirror.equal_rows import EqualRows  # it loads SQLite, which opening a table does not need

        return self.index(doc).with_table(doc, lambda table: self._grouped(select(EqualRows(table, self.columns))))

    def _grouped(self, rows: Iterable[Row]) -> Holders:
        """Different values can share a cell, so Python has the last word."""
        groups: dict[Values, set[str]] = {}
        for id, packed in rows:
            values = self.values_of(unpack_record(packed))
            if values is not None:
                groups.setdefault(values, set()).add(id)
        return {values: sorted(ids) for values, ids in groups.items()}


class _Nested:
    """A list or a dict in a field of any type, as the key of a dict."""

    def __init__(self, plain: Value) -> None:
        self.plain = plain
        self._meaning = meaning(REGISTER, plain)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Nested) and self._meaning == other._meaning

    def __hash__(self) -> int:
        return hash(self._meaning)

    def __repr__(self) -> str:
        return repr(self.plain)


class _Unfit(_Nested):
    """A stored value that does not fit its column, and so has no cell."""


class Claims:
    """The values that one write, of any number of records, gives anew to the fields of ``constraint``.

    Only its outcome counts, so records may swap values. The table may be as before the write, or as after it.
    ``leaving`` has records whose values a later part of the write will change.
    """

    def __init__(self, constraint: Constraint, leaving: Container[str] = ()) -> None:
        self.constraint = constraint
        self._leaving = leaving
        self._changed: set[str] = set()  # the ids whose stored values do not count, since the write replaces them
        self._first: dict[Values, str] = {}
        self._further: Holders = {}  # the other ids to which the write gives the same values
        self._stored: Holders = {}

    def add(self, former: Sequence[Value], written: Mapping[str, Value]) -> list[Values]:
        """Note some records, with their ``former`` versions in the same order. Returns the values to look up."""
        values_of = self.constraint.values_of
        wanted = []
        for before, (id, plain) in zip(former, written.items(), strict=True):
            values = values_of(plain)
            if values == values_of(before):
                continue
            self._changed.add(id)
            if values is None:
                continue
            if self._first.setdefault(values, id) == id:
                wanted.append(values)
            else:
                self._further.setdefault(values, []).append(id)
        return wanted

    def add_holders(self, holders: Holders) -> None:
        """Note the stored records that have the values which ``add`` has returned."""
        self._stored |= {values: ids for values, ids in holders.items() if values in self._first}

    def look_up(self, doc: DocumentWriter, former: Sequence[Value], written: Mapping[str, Value]) -> None:
        """Call ``add`` and ``add_holders``."""
        self.add_holders(self.constraint.holders(doc, self.add(former, written)))

    def leaving(self) -> set[str]:
        """The ids of the records that give up a value which another one gets."""
        return {id for ids in self._stored.values() for id in ids if id in self._changed}

    def refusals(self) -> Iterator[Duplicate]:
        """Yield one for each value that the write would repeat. Its last id is one of the write."""
        for values in self._stored | self._further:
            stored = self._stored.get(values, ())
            staying = [id for id in stored if id not in self._changed and id not in self._leaving]
            ids = [*staying[:HOLDERS_MAX], self._first[values], *self._further.get(values, ())[: HOLDERS_MAX - 1]]
            if len(ids) > 1:
                problem = f"the record {staying[0]!r:.80} has it" if staying else "this write has it more than once"
                yield self.constraint.duplicate(values, ids, problem)

    def check(self) -> None:
        """Raises ``Duplicate``."""
        for refusal in self.refusals():
            raise refusal


def sorted_duplicates(duplicates: Iterable[Duplicate]) -> list[Duplicate]:
    """Sort them by table, fields and ids. A constraint that both a handle and a declaration have counts once."""
    distinct = {(duplicate.table, duplicate.fields, duplicate.ids): duplicate for duplicate in duplicates}
    return [distinct[place] for place in sorted(distinct)]


def _cell_of(column: StoredColumn, value: Hashable) -> Cell:
    if type(value) is _Unfit:
        return None
    return column.cell(value.plain if type(value) is _Nested else value)


def constraints_of(key: str, model: PlainModel, unique: Unique) -> tuple[Constraint, ...]:
    """Read the argument ``unique``. Raises ``InvalidValue``."""
    if not isinstance(unique, Iterable):
        raise InvalidValue(f'unique must be a list such as ["email", ("team", "seat")], got {unique!r:.80}')
    entries = [unique] if isinstance(unique, str) else [*unique]
    if isinstance(unique, tuple) and len(entries) > 1 and all(isinstance(entry, str) for entry in entries):
        raise InvalidValue(
            f"unique={unique!r} is ambiguous: write {entries!r} if each field is unique, "
            f"or {[unique]!r} if their combination is"
        )
    combinations = dict.fromkeys(map(_fields_of, entries))
    if len(combinations) > CONSTRAINTS_MAX:
        raise InvalidValue(f"unique may have at most {CONSTRAINTS_MAX} entries, got {len(combinations)}")
    constraints = tuple(Constraint(key, outlined(model), fields) for fields in combinations)
    if isinstance(model, Model):
        for constraint in constraints:
            _require_one_spelling(model, constraint)
    return constraints


def _require_one_spelling(model: Model, constraint: Constraint) -> None:
    """A column without a type has the texts of decimals and times, which can differ for equal values."""
    for name, column in zip(constraint.fields, constraint.columns, strict=True):
        model.check_field(name)
        classes = [pydantic_leaf(form.annotation) or form.cls for form in model.forms[name].below()]
        if not column.is_scalar and any(cls in (Decimal, datetime, time) for cls in classes):
            raise InvalidValue(
                f"the field {name!r} cannot be unique, since its decimals or times would be compared as texts: give it "
                "one type, which may be optional"
            )


def _fields_of(entry: object) -> Fields:
    if isinstance(entry, str):
        return (entry,)
    if isinstance(entry, tuple | list) and all(isinstance(name, str) for name in entry):
        return tuple(entry)
    raise InvalidValue(f"an entry of unique must be the name of a field, or a tuple of names, got {entry!r:.80}")


def _comparable_column(model: OutlinedModel, name: str) -> StoredColumn:
    columns = stored_columns(model)
    if name not in columns:
        raise InvalidValue(f"the model has no field {name!r:.80} that could be unique: it has {', '.join(columns)}")
    column = columns[name]
    if not column.is_scalar and column.field.type.kind != "any":
        raise InvalidValue(
            f"the field {name!r} cannot be unique, since it holds several values: use fields with one value each, such "
            "as a string, a number, a time or an enum"
        )
    return column
