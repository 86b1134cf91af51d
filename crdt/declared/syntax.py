"""Gives the tokens of a statement the little structure that is needed here: parentheses, commas and names."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple, TypeAlias

from gossamer.crdt.mirror.sql_tokens import Token, tokens_of

_ASCII_LOWER = {code: code + 32 for code in range(ord("A"), ord("Z") + 1)}


class Group(NamedTuple):
    """The ``items`` in a pair of parentheses, which are at ``start`` and just before ``end``."""

    start: int
    end: int
    items: list[Item]

    @property
    def symbol(self) -> str:
        return "("


Item: TypeAlias = Token | Group


def parse(text: str) -> list[Item]:
    """Return the items of the first statement in ``text``. SQLite reports unbalanced parentheses, so this does not."""
    items: list[Item] = []
    outer: list[tuple[int, list[Item]]] = []
    for token in tokens_of(text):
        if token.text == "(":
            outer.append((token.start, items))
            items = []
        elif token.text == ")" and outer:
            start, around = outer.pop()
            around.append(Group(start, token.end, items))
            items = around
        elif token.text != ";":
            items.append(token)
        elif items or outer:
            break
    return outer[0][1] if outer else items


def symbols(items: Iterable[Item]) -> list[str]:
    return [item.symbol for item in items]


def split(items: Iterable[Item]) -> list[list[Item]]:
    """Split at the commas."""
    parts: list[list[Item]] = [[]]
    for item in items:
        if item.symbol == ",":
            parts.append([])
        else:
            parts[-1].append(item)
    return parts


def text_of(text: str, items: Sequence[Item]) -> str:
    """Return the part of ``text`` that these neighbouring items cover."""
    return text[items[0].start : items[-1].end] if items else ""


def name_of(item: Item) -> str:
    """Return the name at a place where SQLite expects one. It also takes a string there."""
    if isinstance(item, Group):
        return ""
    if item.kind == "string":
        return item.text[1:-1].replace("''", "'")
    return item.name or ""


class QualifiedName(NamedTuple):
    """A name with its ``schema``, which is folded and may be empty. ``end`` is the index of the next item."""

    schema: str
    name: str
    end: int


def qualified_name(items: Sequence[Item], at: int) -> QualifiedName:
    """Read the name that begins at the index ``at``. It is empty if the statement ends before."""
    if symbols(items[at + 1 : at + 2]) == ["."] and at + 2 < len(items):
        return QualifiedName(folded(name_of(items[at])), name_of(items[at + 2]), at + 3)
    return QualifiedName("", name_of(items[at]) if at < len(items) else "", at + 1)


def folded(name: str) -> str:
    """Return a name as SQLite compares it: without the case of ASCII letters."""
    return name.translate(_ASCII_LOWER)


def normalised(text: str) -> tuple[str, ...]:
    """Return a form of ``text`` that does not depend on its spaces, quotes or case."""
    return tuple(token.text if token.name is None else folded(token.name) for token in tokens_of(text))


def literal(text: str) -> str:
    """Return ``text`` as a string in SQL."""
    return "'" + text.replace("'", "''") + "'"
