"""The stored columns and the key of a declared table, as SQLite reports them, and the ids that follow from keys."""

import json
import re
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from functools import lru_cache
from typing import Any, Literal, NamedTuple, TypeAlias

from gossamer.crdt.declared.syntax import folded
from gossamer.crdt.mirror.mirror_database import Connection, quoted
from gossamer.crdt.tables.cells import INTEGER_END, Cell

type Affinity = Literal["INTEGER", "TEXT", "BLOB", "REAL", "NUMERIC"]
Key: TypeAlias = tuple[Cell, ...]

ROWID_NAMES = ("rowid", "_rowid_", "oid")
DEFAULTS_CACHED = 1024

_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,18}")


class StoredColumn(NamedTuple):
    """A column that is not generated. ``default`` is its value in a record that lacks it, which must be a constant."""

    name: str
    affinity: Affinity
    default: Cell


class TableLayout(NamedTuple):
    """``key`` names the primary key's columns, or else the rowid.

    ``rowid`` is a name for SQLite's rowid, and is empty if there is none. ``is_generated``: the key is that rowid.
    """

    name: str
    columns: tuple[StoredColumn, ...]
    key: tuple[str, ...]
    rowid: str
    is_generated: bool
    is_text_key: bool
    has_collated_key: bool

    @property
    def names(self) -> list[str]:
        return [column.name for column in self.columns]

    @property
    def key_match(self) -> str:
        """The condition that finds a row, with a parameter for each part of its key."""
        return " AND ".join(f"{quoted(name)} = ?" for name in self.key)

    def id_of(self, key: Sequence[Cell]) -> str:
        """Return the id of the record with this key. An integer or a text is its own id, and all else is JSON."""
        if self.is_generated:
            return str(key[0])
        # SQLite takes 1 and 1.0 for the same key.
        parts = [int(part) if type(part) is float and _is_integer(part) else part for part in key]
        match parts:
            case [int(number)] if not self.is_text_key:
                return str(number)
            case [str(text)] if not text.startswith("[") and (self.is_text_key or not _INTEGER.fullmatch(text)):
                return text
        return json.dumps(parts, ensure_ascii=False, separators=(",", ":"), default=lambda raw: {"hex": raw.hex()})

    def key_of(self, id: str) -> Key | None:
        """The reverse of ``id_of``. Returns None if no row of this table can have that id."""
        try:
            if self.is_generated or (not self.is_text_key and _INTEGER.fullmatch(id)):
                key: Any = (int(id),)
            elif id.startswith("["):
                key = tuple(json.loads(id, object_hook=lambda raw: bytes.fromhex(raw["hex"])))
            else:
                key = (id,)
        except ValueError, KeyError, TypeError:
            return None
        return key if len(key) == len(self.key) and all(map(_is_key_part, key)) and self.id_of(key) == id else None


def _is_integer(number: float) -> bool:
    return number.is_integer() and -INTEGER_END <= number < INTEGER_END


def _is_key_part(part: object) -> bool:
    return -INTEGER_END <= part < INTEGER_END if type(part) is int else type(part) in (str, bytes, float)


def layout_of(connection: sqlite3.Connection, name: str) -> TableLayout:
    """Read the table ``name``, which exists. Raises ``ValueError`` if its rows cannot be told apart."""
    listed = connection.execute(f"PRAGMA main.table_xinfo({quoted(name)})").fetchall()
    columns = tuple(
        StoredColumn(column, affinity_of(declared), constant_default(affinity_of(declared), default))
        for _, column, declared, _, default, _, hidden in listed
        if not hidden
    )
    key = tuple(column for _, column in sorted((place, column) for _, column, *_, place, _ in listed if place))
    taken = {folded(column) for _, column, *_ in listed}
    rowid = next((alias for alias in ROWID_NAMES if alias not in taken), "")
    indexes = connection.execute(f"PRAGMA main.index_list({quoted(name)})").fetchall()
    key_index = next((index for _, index, _, origin, _ in indexes if origin == "pk"), None)
    if key_index is None:
        if not (key or rowid):
            raise ValueError("its columns hide the rowid, so it needs a primary key")
        key = key or (rowid,)
        return TableLayout(name, columns, key, key[0], is_generated=True, is_text_key=False, has_collated_key=False)
    entries = connection.execute(f"PRAGMA main.index_xinfo({quoted(key_index)})").fetchall()
    has_rowid = any(number == -1 for _, number, *_ in entries)
    is_collated = any(is_key and collation.upper() != "BINARY" for *_, collation, is_key in entries)
    is_text = [column.affinity for column in columns if column.name in key] == ["TEXT"]
    return TableLayout(name, columns, key, rowid if has_rowid else "", False, is_text, is_collated)


def affinity_of(declared: str) -> Affinity:
    """Source: section 3.1 of https://www.sqlite.org/datatype3.html. ANY converts nothing, as in a strict table."""
    declared = declared.upper()
    if "INT" in declared:
        return "INTEGER"
    if any(word in declared for word in ("CHAR", "CLOB", "TEXT")):
        return "TEXT"
    if "BLOB" in declared or declared in ("", "ANY"):
        return "BLOB"
    return "REAL" if any(word in declared for word in ("REAL", "FLOA", "DOUB")) else "NUMERIC"


@lru_cache(DEFAULTS_CACHED)
def constant_default(affinity: Affinity, expression: str | None) -> Cell:
    """Return the value that existing rows get if such a column is added. That is None unless it is a constant."""
    if expression is None:
        return None
    with closing(Connection()) as scratch:
        scratch.executescript("CREATE TABLE one (row); INSERT INTO one VALUES (1)")
        try:
            scratch.execute(f"ALTER TABLE one ADD COLUMN added {affinity} DEFAULT {expression}")
            value: Cell = scratch.execute("SELECT added FROM one").fetchone()[0]
        except sqlite3.Error:
            return None
        return value
