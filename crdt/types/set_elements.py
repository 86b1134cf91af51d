"""Removal, join and encoding for the state of a set: a dict from each element to its dots (operation ids).

Both kinds of sets keep their additions in such a dict. The remove-wins set has a second one for its tombstones.
"""

from typing import Any

from gossamer.crdt.core.array_parts import PORTION, decoder
from gossamer.crdt.core.causal import Cell, Clock, Ranks, Seen, Thaw, as_cell, dots_of, join_cells, survivors
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.value import check_every_packed

Cells = dict[bytes, Cell]  # by canonical bytes
Columns = tuple[list[bytes], list[int | list[int]]]  # the elements and their dots, as ``freeze`` writes them

_columns_decode = decoder(Columns)


def without(cells: Cells, by: Dot, seen: Seen) -> Cells:
    """Return ``cells`` without the dots that the removal ``by`` had seen."""
    kept = {}
    for raw, cell in cells.items():
        left = survivors(cell, by, seen)
        if left is not None:
            kept[raw] = left
    return kept


def join(cells: Cells, others: Cells, mine: Clock, theirs: Clock) -> None:
    """Join ``others`` into ``cells``. A dot stays unless the other side has seen it and no longer has it."""
    theirs_of = others.get
    differing = [raw for raw, cell in cells.items() if cell != theirs_of(raw)]
    differing += [raw for raw in others if raw not in cells]
    for raw in differing:
        set_cell(cells, raw, join_cells(cells.get(raw), theirs_of(raw), mine, theirs))


def freeze(cells: Cells, names: Ranks) -> list[Any]:
    """Return two columns: the sorted elements, and their dots.

    A single dot takes two items of its column, a rank and a sequence number. Several dots take one item, a list.
    """
    ranks = names.ranks
    elements = sorted(cells)
    if elements != list(cells):
        # Sorting the dict itself leaves little to sort for the next snapshot.
        found = [cells[raw] for raw in elements]
        cells.clear()
        cells.update(zip(elements, found, strict=True))
    dots: list[Any] = [0] * (2 * len(cells))
    try:
        dots[::2] = [ranks[dot & INDEX_MASK] for dot in cells.values()]  # type: ignore[operator]
        dots[1::2] = [dot >> INDEX_BITS for dot in cells.values()]  # type: ignore[operator]
    except TypeError:  # an element has several dots
        dots = []
        for cell in cells.values():
            if type(cell) is int:
                dots += (ranks[cell & INDEX_MASK], cell >> INDEX_BITS)
            else:
                dots.append(names.flat(dots_of(cell)))
    return [elements, dots]


def thaw(plain: bytes, names: Thaw, existing: Cells | None = None) -> Cells:
    """Decode the result of ``freeze``. Raises ``InvalidBytes``. Elements in ``existing`` are not checked again."""
    elements, dots = _columns_decode(plain)
    check_every_packed([raw for raw in elements if raw not in existing] if existing else elements)
    cells: Cells = {}
    if len(dots) == 2 * len(elements):  # each element has a single dot
        for at in range(0, len(elements), PORTION):
            single = _single(dots[2 * at : 2 * (at + PORTION)], names)
            cells.update(zip(elements[at : at + PORTION], single, strict=True))
        if len(cells) < len(elements):
            raise InvalidBytes("malformed snapshot: duplicate set element")
        return cells
    at = 0
    for raw in elements:
        if at >= len(dots):
            raise InvalidBytes("malformed snapshot: set element has no dot")
        first: Any = dots[at]
        at += 1
        if type(first) is int:
            if at >= len(dots) or type(dots[at]) is not int:
                raise InvalidBytes("malformed snapshot: incomplete (actor, counter) pair")
            cells[raw] = names.dot(first, dots[at])
            at += 1
        else:
            cell = as_cell(names.dots(first))
            if cell is None:
                raise InvalidBytes("malformed snapshot: set element has no dot")
            cells[raw] = cell
    if at < len(dots) or len(cells) < len(elements):
        raise InvalidBytes("malformed snapshot: set has dots that belong to no element")
    return cells


def _single(dots: list[Any], names: Thaw) -> list[Dot]:
    """Decode the dots of elements that have one each."""
    try:
        return names.each(dots[::2], dots[1::2])
    except TypeError:  # the column has a list where a number belongs
        raise InvalidBytes("malformed snapshot: set element has no dot") from None


def set_cell(cells: Cells, raw: bytes, cell: Cell | None) -> None:
    """Store the cell of an element, or delete the element if ``cell`` is None."""
    if cell is None:
        cells.pop(raw, None)
    else:
        cells[raw] = cell
