"""Tells what a statement does, without SQLite, and refuses those that cannot replicate."""

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Literal, NamedTuple, TypeAlias, get_args

from gossamer.crdt.declared.changeset import ALEMBIC_VERSIONS
from gossamer.crdt.declared.syntax import Group, Item, folded, name_of, parse, qualified_name, symbols
from gossamer.crdt.mirror.sql_tokens import Replacement, iter_tokens, replaced, tokens_of
from gossamer.crdt.tables.declared_names import OWN_PREFIX
from gossamer.mesh.dbapi.client_file import MASTER, TEMP_MASTER
from gossamer.mesh.dbapi.errors import LEAVE_OUT, ONLY_A_COPY, ONLY_TABLES, refusal
from gossamer.mesh.dbapi.pragmas import pragma_of

STATEMENTS_CACHED = 256

SchemaKind: TypeAlias = Literal["create table", "create index", "add column", "drop table", "drop index", "set version"]
type ControlKind = Literal["begin", "commit", "rollback", "savepoint", "release", "rollback to"]
type Kind = Literal["read", "read version", "write", "describe", "setting"] | SchemaKind | ControlKind

SCHEMA_KINDS = frozenset(get_args(SchemaKind))
WRITING_WORDS = ("insert", "replace", "update", "delete")
_ALEMBIC_COPY = "_alembic_tmp_"  # the prefix of the table that a batch renames as its last step
_MASTER_NAME = re.compile("sqlite_(temp_)?(master|schema)", re.IGNORECASE)


class Statement(NamedTuple):
    """``sql`` is the text to run. ``name`` is that of its table, index, savepoint or setting.

    Before a write that ``begins_implicitly``, ``sqlite3`` opens a transaction. Any other commits by itself.
    """

    kind: Kind
    sql: str
    name: str = ""
    begins_implicitly: bool = False


@lru_cache(STATEMENTS_CACHED)
def statement_of(sql: str) -> Statement:
    """Raises ``NotSupportedError``. An invalid statement is left to SQLite, which has the better message."""
    first = next((token for token in iter_tokens(sql) if token.text != ";"), None)
    word = "select" if first is None else first.symbol
    if word in ("select", "values", "explain"):
        if ALEMBIC_VERSIONS in sql and any(token.name == ALEMBIC_VERSIONS for token in iter_tokens(sql)):
            return Statement("read", _with_declared_schema(sql), ALEMBIC_VERSIONS)
        return Statement("read", _with_declared_schema(sql))
    if word in WRITING_WORDS:
        return Statement("write", _with_declared_schema(sql), begins_implicitly=True)
    items = parse(sql)
    words = symbols(items)
    match word:
        case "with":
            is_write = words[main_keyword_at(items)] in WRITING_WORDS
            return Statement("write" if is_write else "read", _with_declared_schema(sql))
        case "create" | "alter" | "drop":
            return _schema_change(sql, items)
        case "pragma":
            return Statement(*pragma_of(sql, items))
        case "begin":
            return Statement("begin", sql)
        case "commit" | "end":
            return Statement("commit", sql)
        case "rollback":
            return Statement("rollback to" if "to" in words else "rollback", sql, name_of(items[-1]))
        case "savepoint" | "release":
            return Statement(word, sql, name_of(items[-1]))
        case "analyze" | "reindex":
            return Statement("read", "")  # they change no result
        case "attach" | "detach" | "vacuum":
            raise refusal(word.upper(), ONLY_A_COPY)
    return _invalid(sql)


def is_schema_change(sql: str) -> bool:
    """Raises like ``statement_of``."""
    return statement_of(sql).kind in SCHEMA_KINDS


def _invalid(sql: str) -> Statement:
    """It fails to compile. If it does not, it still cannot run."""
    return Statement("read", f"EXPLAIN {sql}")


def main_keyword_at(items: list[Item]) -> int:
    """Return the index of the first item after the common table expressions."""
    if items[0].symbol != "with":
        return 0
    after_groups = (at for at in range(1, len(items)) if isinstance(items[at - 1], Group))
    return next((at for at in after_groups if items[at].symbol not in ("as", ",")), 0)


def without_rollback(sql: str) -> str:
    """Return a write that undoes only itself after a conflict."""
    if "rollback" not in sql.lower():  # parsing takes long
        return sql
    items = parse(sql)
    at = main_keyword_at(items) + 1
    if symbols(items[at : at + 2]) != ["or", "rollback"]:
        return sql
    return replaced(sql, [Replacement(items[at].start, items[at + 1].end, "")])


def _with_declared_schema(sql: str) -> str:
    if not _MASTER_NAME.search(sql):
        return sql
    tokens = tokens_of(sql)
    replacements = []
    for at, token in enumerate(tokens):
        if master := _MASTER_NAME.fullmatch(token.name or ""):
            schema = folded(name_of(tokens[at - 2])) if at >= 2 and tokens[at - 1].text == "." else None
            if schema in (None, "main", "temp"):
                view = TEMP_MASTER if master[1] or schema == "temp" else MASTER
                replacements.append(Replacement(tokens[at - 2].start if schema else token.start, token.end, view))
    return replaced(sql, replacements)


def _schema_change(sql: str, items: list[Item]) -> Statement:
    words = symbols(items)
    match words[:3]:
        case ["create", "temp" | "temporary", *_]:
            raise refusal("a temporary table, view or trigger", ONLY_TABLES)
        case ["drop", "view" | "trigger", "if"]:
            return Statement("read", "")  # there is none
        case ["create" | "drop", "view" | "trigger" | "virtual" as what, *_]:
            raise refusal("a virtual table" if what == "virtual" else f"a {what}", ONLY_TABLES)
        case ["create", "table" | "index" as what, _] | ["create", "unique", "index" as what]:
            at = words.index(what) + 1
            schema, name, end = qualified_name(items, at + 3 if words[at : at + 2] == ["if", "not"] else at)
            if what == "table" and words[end : end + 1] == ["as"]:
                raise refusal("CREATE TABLE … AS", "declare the table, and then use INSERT … SELECT")
            kind: Kind = "create table" if what == "table" else "create index"
        case ["drop", "table" | "index" as what, _]:
            schema, name, end = qualified_name(items, 4 if words[2:4] == ["if", "exists"] else 2)
            kind = "drop table" if what == "table" else "drop index"
        case ["alter", "table", _]:
            schema, name, end = qualified_name(items, 2)
            _refuse_alteration(name, words[end : end + 2])
            kind = "add column"
        case _:
            return _invalid(sql)
    if schema == "temp":
        raise refusal("a temporary table", ONLY_TABLES)
    if folded(name).startswith(OWN_PREFIX):
        raise refusal(f"a name that begins with {OWN_PREFIX!r}", "choose another one")
    _refuse_clauses([token.symbol for token in tokens_of(sql)])
    return Statement(kind, sql, name)


def _refuse_alteration(table: str, words: list[str]) -> None:
    advice = "machines that are offline still write the old name. Keep it in the database, and change only your model"
    match words:
        case ["rename", "to"] if table.startswith(_ALEMBIC_COPY):
            raise refusal(
                f"Alembic's copy of the table {table.removeprefix(_ALEMBIC_COPY)!r:.80}",
                "a batch makes it to add a foreign key or another constraint, or to change or drop a column. Add a "
                "column with a ForeignKey outside of the batch, by op.add_column(…, inline_references=True). For a "
                "new UNIQUE, create an index. For all else, add a column or a table, and copy the values",
            )
        case ["rename", *_]:
            raise refusal("RENAME", advice)
        case ["drop", word] if word != "constraint":
            raise refusal("DROP COLUMN", advice)
        case ["alter" | "drop", *_] | ["add", "constraint" | "check"]:
            raise refusal("changing the constraints of a table", "add a column or a table, and copy the values")


def _refuse_clauses(words: list[str]) -> None:
    for at in range(1, len(words)):
        if words[at : at + 2] == ["on", "conflict"] and words[at + 2 : at + 3] != ["("]:
            raise refusal("ON CONFLICT in a declaration", f"{LEAVE_OUT}, and put it into INSERT")
        if words[at : at + 3] == ["deferrable", "initially", "deferred"] and words[at - 1] != "not":
            raise refusal("a deferred constraint", LEAVE_OUT)


def statements_in(script: str) -> Iterator[str]:
    """Split a script. The body of a trigger has semicolons too, but its first part is already refused."""
    start = 0
    for token in iter_tokens(script):
        if token.text == ";":
            yield script[start : token.end]
            start = token.end
    yield script[start:]
