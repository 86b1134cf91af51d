"""Lists what merges have left in the declared tables of a document, for a person to repair."""

import sqlite3
from collections import Counter
from itertools import groupby
from typing import Any

import msgspec

from gossamer.crdt.core.errors import Duplicate
from gossamer.crdt.declared.derived_schema import LEFT_OUT, NOTES, TWINS
from gossamer.crdt.mirror.mirror_database import Connection, quoted


def duplicates_in(connection: Connection) -> list[Duplicate]:
    """Return one for each group of rows that share a unique value."""
    select = f"SELECT tbl, rule, leader, fields, value, id FROM {TWINS} ORDER BY tbl, rule, leader"
    duplicates = []
    for (table, _, leader), group in groupby(connection.execute(select), lambda twin: twin[:3]):
        twins = [*group]
        *_, fields, value, _ = twins[0]
        ids = sorted([leader, *(id for *_, id in twins)])
        rule = f"{value} must be unique in the table {table!r}, but {len(ids)} rows have it"
        duplicates.append(Duplicate(rule, table, msgspec.json.decode(fields), ids))
    return duplicates


def findings_in(connection: Connection) -> list[dict[str, Any]]:
    """Return the ``count`` of each ``finding`` in each ``table``."""
    groups = Counter(duplicate.table for duplicate in duplicates_in(connection))
    findings: list[dict[str, Any]] = [{"finding": "duplicates", "table": key, "count": groups[key]} for key in groups]
    for (key,) in connection.execute(f"SELECT tbl FROM {NOTES} ORDER BY tbl").fetchall():
        if count := _count_orphans(connection, key):
            findings.append({"finding": "orphans", "table": key, "count": count})
    for key, count, id, reason in connection.execute(
        f"SELECT tbl, count(*), min(id), reason FROM {LEFT_OUT} GROUP BY 1"
    ):
        findings.append({"finding": "left-out", "table": key, "count": count, "id": id, "reason": reason})
    return findings


def _count_orphans(connection: Connection, key: str) -> int:
    try:
        return sum(1 for _ in connection.execute(f"PRAGMA main.foreign_key_check({quoted(key)})"))
    except sqlite3.OperationalError as failure:
        if failure.sqlite_errorcode != sqlite3.SQLITE_ERROR:
            raise
        return 0  # a foreign key names columns that are not unique, so SQLite cannot check the table
