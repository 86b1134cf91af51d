"""Takes ``CREATE TABLE``, ``CREATE INDEX`` and ``ADD COLUMN`` apart. Source: SQLite's grammar, ``parse.y``.

The functions expect a statement that SQLite accepts, and may raise ``ValueError`` or ``IndexError`` for any other.
"""

from collections.abc import Sequence
from typing import NamedTuple

from gossamer.crdt.declared.syntax import Group, Item, name_of, parse, qualified_name, split, symbols, text_of
from gossamer.crdt.mirror.mirror_database import quoted

_TABLE_CONSTRAINTS = ("constraint", "primary", "unique", "check", "foreign")


class Clause(NamedTuple):
    """A constraint of a column or table. ``kind`` is its first keyword after any name, such as "unique" or "not".

    ``terms`` has what a unique constraint compares. A foreign key has its ``parent``, and the columns there as terms.
    """

    kind: str
    text: str
    terms: tuple[str, ...] = ()
    parent: str = ""


class ColumnDefinition(NamedTuple):
    """``head`` is the text of its name and its type."""

    name: str
    head: str
    clauses: tuple[Clause, ...]

    def clause(self, kind: str) -> Clause | None:
        return next((clause for clause in self.clauses if clause.kind == kind), None)

    def without(self, *kinds: str) -> ColumnDefinition:
        return self._replace(clauses=tuple(clause for clause in self.clauses if clause.kind not in kinds))


class TableDefinition(NamedTuple):
    name: str
    columns: tuple[ColumnDefinition, ...]
    constraints: tuple[Clause, ...]
    has_rowid: bool
    is_strict: bool

    @property
    def clauses(self) -> list[Clause]:
        """Those of its columns, and its own."""
        return [*(clause for column in self.columns for clause in column.clauses), *self.constraints]

    def without(self, clauses: Sequence[Clause]) -> TableDefinition:
        def kept(own: tuple[Clause, ...]) -> tuple[Clause, ...]:
            return tuple(clause for clause in own if clause not in clauses)

        columns = tuple(column._replace(clauses=kept(column.clauses)) for column in self.columns)
        return self._replace(columns=columns, constraints=kept(self.constraints))

    @property
    def sql(self) -> str:
        """It has a line for each part, as SQLAlchemy's reflection expects."""
        columns = [" ".join([column.head, *(clause.text for clause in column.clauses)]) for column in self.columns]
        parts = ",\n\t".join([*columns, *(clause.text for clause in self.constraints)])
        options = ", ".join([*["WITHOUT ROWID"] * (not self.has_rowid), *["STRICT"] * self.is_strict])
        return f"CREATE TABLE {quoted(self.name)} (\n\t{parts}\n) {options}".rstrip()


class IndexDefinition(NamedTuple):
    """``where`` is empty unless the index is partial."""

    name: str
    table: str
    is_unique: bool
    terms: tuple[str, ...]
    where: str
    sql: str


Definition = TableDefinition | IndexDefinition | ColumnDefinition


def definition_in(sql: str) -> Definition:
    """Read a statement as ``sqlite_master`` has it, or one that adds a column."""
    items = parse(sql)
    match symbols(items[:3]):
        case ["create", "table", _]:
            return _table(sql, items)
        case ["create", "index", _] | ["create", "unique", "index"]:
            return _index(sql, items)
        case ["alter", "table", _]:
            action, *rest = items[qualified_name(items, 2).end :]
            if action.symbol == "add":
                return _column(sql, rest[1:] if rest[0].symbol == "column" else rest)
    raise ValueError("it declares no table, column or index")


def _table(sql: str, items: list[Item]) -> TableDefinition:
    _, _, name, body, *options = items
    columns = []
    constraints: list[Clause] = []
    for part in split(_inside(body)):
        if part[0].symbol in _TABLE_CONSTRAINTS:
            constraints += _clauses(sql, part, "")
        else:
            columns.append(_column(sql, part))
    words = symbols(options)
    return TableDefinition(name_of(name), tuple(columns), tuple(constraints), "without" not in words, "strict" in words)


def _index(sql: str, items: list[Item]) -> IndexDefinition:
    is_unique = items[1].symbol == "unique"
    name, _, table, terms, *condition = items[2 + is_unique :]
    return IndexDefinition(
        name_of(name), name_of(table), is_unique, terms_in(sql, terms), text_of(sql, condition[1:]), sql
    )


def _column(sql: str, items: list[Item]) -> ColumnDefinition:
    name = name_of(items[0])
    first = next((at for at in range(1, len(items)) if _begins_clause(items, at)), len(items))
    return ColumnDefinition(name, text_of(sql, items[:first]), _clauses(sql, items[first:], name))


def _clauses(sql: str, items: list[Item], column: str) -> tuple[Clause, ...]:
    starts = [at for at in range(len(items)) if _begins_clause(items, at)]
    runs: list[list[Item]] = []
    for start, end in zip(starts, [*starts[1:], len(items)], strict=False):
        is_named = bool(runs) and runs[-1][0].symbol == "constraint" and len(runs[-1]) == 2
        # The REFERENCES of a table's FOREIGN KEY is no clause of its own.
        if is_named or (not column and items[start].symbol == "references"):
            runs[-1] += items[start:end]
        else:
            runs.append(items[start:end])
    return tuple(_clause(sql, run, column) for run in runs)


def _begins_clause(items: list[Item], at: int) -> bool:
    before = items[at - 1].symbol if at else ""
    after = items[at + 1].symbol if at + 1 < len(items) else ""
    match items[at].symbol:
        case "not":
            return after == "null"
        case "null":
            return before not in ("not", "set", "default", "+", "-")
        case "default":
            return before != "set"
        case "generated":
            return after == "always"
        case "as":
            return before != "always"
        case word:
            return word in (*_TABLE_CONSTRAINTS, "collate", "references")


def _clause(sql: str, items: list[Item], column: str) -> Clause:
    text = text_of(sql, items)
    if items[0].symbol == "constraint" and len(items) > 2:
        items = items[2:]
    words = symbols(items)
    if words[0] == "unique":
        return Clause("unique", text, (quoted(column),) if column else terms_in(sql, items[1]))
    if "references" in words:
        parent, *rest = items[words.index("references") + 1 :]
        terms = terms_in(sql, rest[0]) if symbols(rest[:1]) == ["("] else ()
        return Clause("references", text, terms, name_of(parent))
    return Clause(words[0], text)


def terms_in(sql: str, group: Item) -> tuple[str, ...]:
    """Return the indexed columns in ``group`` as expressions, with their collation but without their direction."""
    terms = []
    for term in split(_inside(group)):
        if len(term) > 1 and term[-1].symbol in ("asc", "desc"):
            term = term[:-1]
        if name_of(term[0]) and symbols(term[1:2]) in ([], ["collate"]):
            terms.append(f"{quoted(name_of(term[0]))} {text_of(sql, term[1:])}".rstrip())
        else:
            terms.append(text_of(sql, term))
    return tuple(terms)


def label_of(term: str) -> str:
    """Return the name of the column if ``term`` is one, and else its text."""
    items = parse(term)
    return name_of(items[0]) if name_of(items[0]) and symbols(items[1:2]) in ([], ["collate"]) else term


def _inside(item: Item) -> list[Item]:
    if not isinstance(item, Group):
        raise ValueError(f"expected a list in parentheses, got {item.text!r:.80}")
    return item.items
