"""Finds the expressions that name a file in SQLite's ATTACH and VACUUM INTO."""

import re
from collections.abc import Iterator

_MENTION = re.compile("attach|vacuum", re.IGNORECASE)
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
