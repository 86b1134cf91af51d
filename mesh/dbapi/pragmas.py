"""Decides what a ``PRAGMA`` does on a connection. The node chooses how its file is stored, so tuning has no effect."""

import sqlite3
from typing import Literal

from gossamer.crdt.declared.syntax import Item, folded, qualified_name
from gossamer.crdt.tables.declared_names import OWN_PREFIX
from gossamer.mesh.dbapi.errors import ONLY_A_COPY, refusal

# Their results differ from the declaration while a constraint is loose.
_DESCRIPTIONS = {"foreign_key_list", "index_info", "index_list", "index_xinfo"}
_QUERIES = {"foreign_key_check", "integrity_check", "quick_check", "table_info", "table_list", "table_xinfo"}
_SETTINGS = {
    *("automatic_index", "cache_size", "case_sensitive_like", "foreign_keys", "ignore_check_constraints"),
    *("query_only", "read_uncommitted", "reverse_unordered_selects"),
}
_WRITING_ACTIONS = {"incremental_vacuum", "optimize"}
_STORED = {"application_id", "schema_version", "user_version", "writable_schema"}


def pragma_of(
    sql: str, items: list[Item]
) -> tuple[Literal["read", "describe", "setting", "read version", "set version"], str, str]:
    """Return the kind, the text and the name of its ``Statement``. Raises ``NotSupportedError``."""
    schema, given, end = qualified_name(items, 1)
    name = folded(given)
    has_value = end < len(items)
    if name in _DESCRIPTIONS:
        return "describe", sql, name
    if name in _WRITING_ACTIONS:
        return "read", "", name
    if name == "table_list" and not has_value:
        return "read", f"SELECT * FROM pragma_table_list WHERE name NOT GLOB '{OWN_PREFIX}*'", name
    if name == "user_version" and schema in ("", "main"):
        return "set version" if has_value else "read version", sql, name
    if name in _QUERIES or not has_value:
        return "read", sql, name
    if name in _SETTINGS:
        return "setting", sql, name
    if name in _STORED:
        raise refusal(f"setting PRAGMA {name}", f"{ONLY_A_COPY}, so keep the value in a table")
    if name == "defer_foreign_keys":
        raise refusal("a deferred constraint", "leave PRAGMA defer_foreign_keys out")
    return "read", sql[: items[end].start], name  # it only returns the present value


def user_version(connection: sqlite3.Connection) -> int:
    version: int = connection.execute("PRAGMA main.user_version").fetchall()[0][0]
    return version
