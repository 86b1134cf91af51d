"""Finds the expressions that name a file in SQL: SQLite's ATTACH and VACUUM INTO, and DuckDB's writes."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import accumulate, pairwise

_MENTION = re.compile("attach|vacuum", re.IGNORECASE)
_MENTION_OF_DUCKDB = re.compile("attach|copy|export", re.IGNORECASE)
_TOKEN = re.compile(
    r"""(?P<comment>--[^\n]*|/\*.*?(?:\*/|\Z))|(?:'[^']*')+|(?P<name>(?:"[^"]*")+|(?:`[^`]*`)+|\[[^]]*]|[^\W\d][\w$]*)"""
    r"|[?:@$]?\w+|[^\s\ufeff]",
    re.DOTALL,
)
Token = re.Match[str]


def wrap_paths(sql: str, function: str) -> str:
    """Return ``sql`` with a call of ``function`` around each such expression."""
    if not _MENTION.search(sql):
        return sql
    for tokens in reversed([*filter(None, map(_path_in, _statements(sql)))]):
        start = tokens[0].start()
        end = tokens[-1].end()
        path = sql[start:end]
        if len(tokens) == 1 and tokens[0]["name"] and path.upper() != "NULL":  # SQLite takes a name for a string here
            name = path[1:-1] if path[0] in '"`[' else path
            path = "'" + name.replace("'", "''") + "'"
        sql = f"{sql[:start].rstrip(' ')} {function}({path}){sql[end:]}"
    return sql


def written_by_duckdb(sql: str) -> Iterator[str | None]:
    """Yield the path of each COPY TO, EXPORT DATABASE and writable ATTACH, or ``None`` if it is not a literal."""
    for tokens in _statements(sql) if _MENTION_OF_DUCKDB.search(sql) else ():
        words = [token[0].upper() for token in tokens]
        if words[:1] == ["COPY"] and words[1:3] != ["FROM", "DATABASE"]:
            depths = accumulate((word == "(") - (word == ")") for word in words)
            start = next((index for index, depth in enumerate(depths) if words[index] == "TO" and not depth), None)
            if start is None:
                continue
            operand = tokens[start + 1 : start + 2]
        elif words[:1] == ["EXPORT"] or (words[:1] == ["ATTACH"] and not _is_read_only(words)):
            operand = [token for token in tokens if token[0].startswith("'")]
        else:
            continue
        path = operand[0][0][1:-1].replace("''", "'") if operand and operand[0][0].startswith("'") else None
        if path is None or (path and not path.startswith(":memory:")):
            yield path


def _is_read_only(words: list[str]) -> bool:
    return any(word == "READ_ONLY" and following in (")", ",", "TRUE") for word, following in pairwise(words))


def _statements(sql: str) -> Iterator[list[Token]]:
    tokens: list[Token] = []
    for token in _TOKEN.finditer(sql):
        if token[0] == ";":
            yield tokens
            tokens = []
        elif not token["comment"]:
            tokens.append(token)
    yield tokens


def _path_in(statement: list[Token]) -> list[Token]:
    words = [token[0].upper() for token in statement]
    if words[:1] == ["VACUUM"] and "INTO" in words:
        return statement[words.index("INTO") + 1 :]
    if words[:1] != ["ATTACH"]:
        return []
    depth = 0
    for index, word in enumerate(words):
        depth += (word == "(") - (word == ")")
        if word == "AS" and not depth:
            return statement[2 if words[1] == "DATABASE" else 1 : index]
    return []
