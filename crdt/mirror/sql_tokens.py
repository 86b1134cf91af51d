"""Splits SQL into tokens by SQLite's rules (its ``tokenize.c``), so that no string or comment is mistaken for code."""

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

_NAME_CHAR = r"[0-9A-Za-z_$\x80-\U0010ffff]"
_TOKEN = re.compile(
    rf"""
    (?P<space>[ \t\n\f\r\ufeff]+ | --[^\n]* | /\*.*?(?:\*/|\Z))
    | (?P<string>'(?:[^']|'')*+')
    | (?P<quoted>"(?:[^"]|"")*+" | `(?:[^`]|``)*+` | \[[^\]]*+\])
    | (?P<unclosed>['"`\[].*)
    | (?P<parameter>\?[0-9]*)
    | (?P<word>{_NAME_CHAR}+)
    | (?P<operator>->> | -> | [=!<>]= | <> | << | >> | .)
    """,
    re.VERBOSE | re.DOTALL,
)


class Token(NamedTuple):
    """``kind`` is the name of a group above. A keyword is a word, and so is each part of a number."""

    kind: str
    text: str
    start: int

    @property
    def end(self) -> int:
        return self.start + len(self.text)

    @property
    def symbol(self) -> str:
        """A keyword in lower case, or an operator. It is empty for strings and quoted names."""
        return self.text.lower() if self.kind in ("word", "operator") else ""

    @property
    def name(self) -> str | None:
        """The name that it spells, without quotes."""
        if self.kind != "quoted":
            return self.text if self.kind == "word" else None
        quote = self.text[-1]
        return self.text[1:-1].replace(quote * 2, quote)


class Replacement(NamedTuple):
    start: int
    end: int
    text: str


def tokens_of(text: str) -> list[Token]:
    """Return the tokens, without spaces and comments."""
    return [*iter_tokens(text)]


def iter_tokens(text: str) -> Iterator[Token]:
    matches = _TOKEN.finditer(text)
    return (Token(str(it.lastgroup), it[0], it.start()) for it in matches if it.lastgroup != "space")


def replaced(text: str, replacements: Iterable[Replacement]) -> str:
    """Apply replacements, which are in the order of the text and do not overlap."""
    parts = []
    done = 0
    for replacement in replacements:
        parts += [text[done : replacement.start], replacement.text]
        done = replacement.end
    return "".join([*parts, text[done:]])
