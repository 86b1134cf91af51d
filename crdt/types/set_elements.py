"""The state that both kinds of sets have in common: elements, and the writes that added them.

A cell is mostly one dot, as an int; see ``causal``.
"""

from __future__ import annotations

from typing import Any

from crdt.core.array_parts import PORTION, decoder
from crdt.core.causal import Cell, Clock, Ranks, Seen, Thaw, as_cell, dots_of, join_cells, survivors
from crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from crdt.core.errors import InvalidBytes
from crdt.core.value import check_every_packed

Cells = dict[bytes, Cell]  # by canonical bytes
Columns = tuple[list[bytes], list[int | list[int]]]  # as they are written

_columns_decode = decoder(Columns)


def without(cells: Cells, by: Dot, seen: Seen) -> Cells:
    """``cells`` after the removal ``by`` of all dots it saw."""
    kept = {}
    for raw, cell in cells.items():
        left = survivors(cell, by, seen)
        if left is not None:
            kept[raw] = left
    return kept


def join(cells: Cells, others: Cells, mine: Clock, theirs: Clock) -> None:
    """Each dot is kept unless the other side saw it and has it no more."""
    theirs_of = others.get
    differing = [raw for raw, cell in cells.items() if cell != theirs_of(raw)]
    differing += [raw for raw in others if raw not in cells]
    for raw in differing:
        put_back(cells, raw, join_cells(cells.get(raw), theirs_of(raw), mine, theirs))


def freeze(cells: Cells, names: Ranks) -> list[Any]:
    """Three columns, or for a cell of several dots a list in the second one. ``cells`` are put in that order too: then
    there is next to nothing to sort the next time."""
    ranks, elements = names.ranks, sorted(cells)
    if elements != list(cells):
        found = [cells[raw] for raw in elements]
        cells.clear()
        cells.update(zip(elements, found, strict=True))
    dots: list[Any] = [0] * (2 * len(cells))
    try:
        dots[::2] = [ranks[dot & INDEX_MASK] for dot in cells.values()]  # type: ignore[operator]
        dots[1::2] = [dot >> INDEX_BITS for dot in cells.values()]  # type: ignore[operator]
    except TypeError:  # an element has several
        dots = []
        for cell in cells.values():
            if type(cell) is int:
                dots += (ranks[cell & INDEX_MASK], cell >> INDEX_BITS)
            else:
                dots.append(names.flat(dots_of(cell)))
    return [elements, dots]


def thaw(plain: bytes, names: Thaw, here: Cells | None = None) -> Cells:
    """Back from ``freeze``. Raises ``InvalidBytes``. What is ``here`` already need not be checked again."""
    elements, dots = _columns_decode(plain)
    check_every_packed([raw for raw in elements if raw not in here] if here else elements)
    cells: Cells = {}
    if len(dots) == 2 * len(elements):  # no element has several
        for at in range(0, len(elements), PORTION):
            single = _single(dots[2 * at : 2 * (at + PORTION)], names)
            cells.update(zip(elements[at : at + PORTION], single, strict=True))
        if len(cells) < len(elements):
            raise InvalidBytes("an element twice")
        return cells
    at = 0
    for raw in elements:
        if at >= len(dots):
            raise InvalidBytes("an element without a dot")
        first: Any = dots[at]
        at += 1
        if type(first) is int:
            if at >= len(dots) or type(dots[at]) is not int:
                raise InvalidBytes("half a dot")
            cells[raw] = names.dot(first, dots[at])
            at += 1
        else:
            cell = as_cell(names.dots(first))
            if cell is None:
                raise InvalidBytes("an element without a dot")
            cells[raw] = cell
    if at < len(dots) or len(cells) < len(elements):
        raise InvalidBytes("dots without an element")
    return cells


def _single(dots: list[Any], names: Thaw) -> list[Dot]:
    """The dots of elements that have one each."""
    try:
        return names.each(dots[::2], dots[1::2])
    except TypeError:  # a list is not compared with a number
        raise InvalidBytes("an element without a dot") from None


def put_back(cells: Cells, raw: bytes, cell: Cell | None) -> None:
    """Let ``raw`` be held by ``cell``; by nothing: it goes."""
    if cell is None:
        cells.pop(raw, None)
    else:
        cells[raw] = cell
