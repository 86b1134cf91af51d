"""The operations of a transaction that has packed creations among its other writes.

A *part* is a ``Creations``, or a list of the ordinary operations between two of them. Like ``Creations``, ``Parts`` is
the sequence of all those operations, so only code that wants to stay quick has to know of it.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, groupby
from typing import Any

import msgspec

from gossamer.crdt.core.causal import Needs, Op
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.value import VALUE_BYTES_MAX, pack_unchecked
from gossamer.crdt.engine.creations import RECORDS_MAX, Creations, PackedCreations
from gossamer.crdt.engine.packing import packed


class PartsFollow(msgspec.Struct, array_like=True, gc=False, tag=120):
    """Comes first in an item that has packed creations beside others. It is no operation."""

    def check(self, needs: Needs) -> None:
        raise InvalidBytes("malformed change: the mark of packed parts must come first, and only once")


class Parts(Sequence[Op]):
    """The operations of several parts."""

    __slots__ = ("_count", "parts")

    def __init__(self, parts: list[Sequence[Op]]) -> None:
        self.parts = parts
        self._count = sum(map(len, parts))

    def __len__(self) -> int:
        return self._count

    def __getitem__(self, index: Any) -> Any:
        return list(self)[index]

    def __iter__(self) -> Iterator[Op]:
        return chain.from_iterable(self.parts)

    def wire(self) -> list[Any]:
        """Return the operations of its item."""
        ops: list[Any] = [PartsFollow()]
        for part in self.parts:
            if type(part) is Creations:
                ops.append(part.packed)
            else:
                ops += packed(part)
        return ops


def parts_of(ops: Sequence[Op]) -> Sequence[Sequence[Op]]:
    return ops.parts if type(ops) is Parts else (ops,)


def combined(writes: Iterable[Op | Creations]) -> Sequence[Op]:
    """Return these operations and creations as the operations of one change."""
    parts: list[Any] = []
    for are_creations, run in groupby(writes, _is_creations):
        if are_creations:
            parts += run
        else:
            parts.append([*run])
    return parts[0] if len(parts) == 1 else Parts(parts)


def joined(writes: Iterable[Any]) -> Iterator[Op | Creations]:
    """Join the creations that follow each other with the same fields, as a loop of single puts makes them."""
    for layout, group in groupby(writes, _layout_of):
        run = [*group]
        yield from run if layout is None else _joined_run(run)


def _is_creations(write: Op | Creations) -> bool:
    return type(write) is Creations


def _layout_of(write: Op | Creations) -> tuple[str, tuple[str, ...], bytes] | None:
    if type(write) is not Creations or type(write.packed) is not PackedCreations or len(write.packed.ids) > 1:
        return None
    return write.packed.table, write.packed.fields, write.packed.lists


def _joined_run(run: Iterable[Any]) -> Iterator[Creations]:
    """Join the creations of one record each, within the limits of ``PackedCreations.checked``.

    Their ids differ, since an id is unused again only after a delete, which ends the run.
    """
    ids: list[str] = []
    rows: list[Any] = []
    size = 0
    for creations in run:
        single = creations.packed
        added = len(pack_unchecked(single.rows))  # with a header for each, their sum is an upper bound
        if len(ids) == RECORDS_MAX or size + added > VALUE_BYTES_MAX:
            yield Creations(msgspec.structs.replace(single, ids=ids, rows=rows))
            ids = []
            rows = []
            size = 0
        ids += single.ids
        rows += single.rows
        size += added
    yield Creations(msgspec.structs.replace(single, ids=ids, rows=rows))
