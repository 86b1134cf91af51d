"""Lists as parameters: ``x IN ?`` and ``x IN (SELECT value FROM json_each(?))`` compare each item as ``x = ?`` does.

SQLite alone would not. The column ``value`` has an affinity, so 1 does not match the id '1'. JSON has no bytes, and
SQLite may round a float or cut a string when it parses one. So the subquery is replaced by one without these faults.

A list stays one parameter of JSON text, so its length does not change the statement. An item that the text cannot
carry exactly is *boxed*: it becomes an object with the item's MessagePack.
"""

import math
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, Literal, NamedTuple

import msgspec

from gossamer.crdt.mirror.sql_tokens import Replacement, Token, tokens_of
from gossamer.crdt.tables.cells import Cell, cell_of, json_bytes

STATEMENTS_CACHED = 128

# The result of CASE has no affinity, like a parameter.
_SUBQUERY = "(SELECT CASE type WHEN 'object' THEN _unboxed(value) ELSE value END FROM json_each(_boxed_list({})))"
_COMPARISONS = {"=", "==", "!=", "<>", "<", "<=", ">", ">=", "is"}
_DIGITS_MAX = 10  # of a parameter's number; SQLite refuses larger ones


class _Box(msgspec.Struct, forbid_unknown_fields=True):
    cell: bytes = msgspec.field(name="gossamer:cell")


class Use(NamedTuple):
    """One place of the parameter at ``position``, which counts from 0.

    ``role`` is "in" for ``IN ?``, "each" for the form with ``json_each``, "json" for another operand of a JSON function
    or operator, and else "value". ``compared`` has the names on the other side of a comparison.
    """

    position: int
    role: Literal["in", "each", "json", "value"]
    compared: tuple[str, ...] = ()
    replacement: Replacement | None = None


@lru_cache(STATEMENTS_CACHED)
def uses_of(text: str) -> tuple[Use, ...]:
    """Return the places of a statement's parameters, in their order."""
    tokens = tokens_of(text)
    uses = []
    calls: list[str] = []  # the token before each open parenthesis
    highest = 0
    for at, token in enumerate(tokens):
        if token.symbol == "(":
            calls.append(_symbol(tokens, at - 1))
        elif token.symbol == ")" and calls:
            calls.pop()
        elif token.kind == "parameter":
            number = int(token.text[1:].lstrip("0")[:_DIGITS_MAX] or highest + 1)
            highest = max(highest, number)
            uses.append(_use(tokens, at, number - 1, calls[-1] if calls else ""))
    return tuple(uses)


def _use(tokens: Sequence[Token], at: int, position: int, function: str) -> Use:
    token = tokens[at]
    subquery = _SUBQUERY.format(token.text)
    before = _symbol(tokens, at - 1)
    after = _symbol(tokens, at + 1)
    if before == "in":
        return Use(position, "in", replacement=Replacement(token.start, token.end, subquery))
    if (span := _subquery_around(tokens, at)) is not None:
        return Use(position, "each", replacement=Replacement(*span, subquery))
    if function.startswith("json") or after in ("->", "->>"):
        return Use(position, "json")
    return Use(position, "value", _compared_names(tokens, at))


def _subquery_around(tokens: Sequence[Token], at: int) -> tuple[int, int] | None:
    """Return the span of the parentheses in ``IN (SELECT [DISTINCT] [a.]value FROM json_each(?) [[AS] a])``."""
    call = [_symbol(tokens, place) for place in (at - 3, at - 2, at - 1, at + 1)]
    if call != ["from", "json_each", "(", ")"] or _name(tokens, at - 4) != "value":
        return None
    last = at + 2
    table = "json_each"
    if _symbol(tokens, last) == "as":
        last += 1
    if alias := _name(tokens, last):
        table = alias
        last += 1
    select = at - 5
    if _symbol(tokens, select) == "." and _name(tokens, select - 1) == table:
        select -= 2
    if _symbol(tokens, select) in ("distinct", "all"):
        select -= 1
    frame = [_symbol(tokens, place) for place in (select - 2, select - 1, select, last)]
    return (tokens[select - 1].start, tokens[last].end) if frame == ["in", "(", "select", ")"] else None


def _compared_names(tokens: Sequence[Token], at: int) -> tuple[str, ...]:
    names = []
    left = at - 2 if _symbol(tokens, at - 1) == "not" else at - 1
    if _symbol(tokens, left) in _COMPARISONS:
        names.append(_name(tokens, left - 1))
    if _symbol(tokens, at + 1) in _COMPARISONS:
        right = at + 3 if _symbol(tokens, at + 2) == "not" else at + 2
        names.append(_name(tokens, right + 2 if _symbol(tokens, right + 1) == "." else right))
    return tuple(names)


def _symbol(tokens: Sequence[Token], at: int) -> str:
    return tokens[at].symbol if 0 <= at < len(tokens) else ""


def _name(tokens: Sequence[Token], at: int) -> str:
    return (tokens[at].name or "").lower() if 0 <= at < len(tokens) else ""


# -- the items ---------------------------------------------------------------------------------------------------------


def list_cell(items: Iterable[Any]) -> str:
    """Return the parameter for a list after ``IN``. It boxes only what JSON lacks, and ``boxed_list`` the rest."""
    cells = [*map(cell_of, items)]
    lacking = (math.inf, -math.inf)
    return json_bytes([_box(it) if type(it) is bytes or it in lacking else it for it in cells]).decode()


def boxed_list(parameter: Cell) -> Cell:
    """A function in SQL: box the items that SQLite might parse inexactly. ``json_each`` judges what is no list."""
    if type(parameter) is not str:
        return parameter
    try:
        items = msgspec.json.decode(parameter, type=list[Any])
    except msgspec.MsgspecError, RecursionError:
        return parameter
    boxed = [_box(it) if type(it) is float or (type(it) is str and "\0" in it) else it for it in items]
    return msgspec.json.encode(boxed).decode()


def unboxed(item: Cell) -> Cell:
    """A function in SQL: return the cell in a box. Any other object stays its text."""
    if type(item) is str:
        with suppress(msgspec.MsgspecError):
            return msgspec.msgpack.decode(msgspec.json.decode(item, type=_Box).cell)  # type: ignore[no-any-return]
    return item


def _box(cell: Cell) -> _Box:
    return _Box(msgspec.msgpack.encode(cell))
