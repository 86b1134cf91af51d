"""The result of ``Table.keys`` for all but tiny tables: the ids at one moment, which are copied only if need be.

A write does not change the rows of an index, but only notes its id. So a view can ask these rows, until the index is
about to update them and calls ``detach``. Most views are gone by then.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, KeysView
from contextlib import suppress
from itertools import islice
from types import MappingProxyType
from typing import Any, TypeVar

from crdt.tables.mirror import Mirror
from crdt.tables.mirror_database import Failure
from crdt.tables.mirror_table import MirrorTable

T = TypeVar("T")

FIRST_IDS = 64  # a loop that ends within these reads no further ones


class IdsView(KeysView[str]):
    """Behaves like the keys of a dict. ``query`` returns the present ids, in case the rows are damaged or lost."""

    _is_value = True  # any thread may use it, also after the node has stopped

    def __init__(self, mirror: Mirror[Any], table: MirrorTable, query: Callable[[], list[str]]) -> None:
        self._mirror = mirror
        self._table: MirrorTable | None = table
        self._query: Callable[[], list[str]] = query
        self._copy: dict[str, None] | None = None

    def detach(self, can_read: bool = True) -> None:
        """Stop using the rows, and copy their ids if possible. The caller holds the mirror's lock."""
        table = self._table
        self._table = None
        if table is not None and can_read:
            with suppress(Failure, UnicodeDecodeError):
                self._keep(dict.fromkeys(table.ids([])))

    def _keep(self, copy: dict[str, None]) -> None:
        self._copy = copy
        self._query = list  # which frees the document

    def _all(self) -> dict[str, None]:
        with self._mirror.lock:
            self.detach()
            if self._copy is None:
                self._keep(dict.fromkeys(self._query()))
        assert self._copy is not None
        return self._copy

    def _ask(self, of_rows: Callable[[MirrorTable], T], of_copy: Callable[[dict[str, None]], T]) -> T:
        with self._mirror.lock, suppress(Failure, UnicodeError):  # SQLite cannot take a lone surrogate either
            if self._table is not None:
                return of_rows(self._table)
        return of_copy(self._all())

    def __contains__(self, id: object) -> bool:
        if type(id) is not str:
            return id in self._all()  # it may equal a text, or be unhashable
        return self._ask(lambda table: table.has_row(id), lambda copy: id in copy)

    def __len__(self) -> int:
        return self._ask(lambda table: table.summary.valid, len)

    def __iter__(self) -> Iterator[str]:
        yield from self._ask(lambda table: [*table.ids([], limit=FIRST_IDS)], lambda copy: [*islice(copy, FIRST_IDS)])
        yield from islice(self._all(), FIRST_IDS, None)

    def __reversed__(self) -> Iterator[str]:
        return reversed(self._all())

    def __repr__(self) -> str:
        return repr(self._all().keys())

    @property
    def mapping(self) -> MappingProxyType[str, None]:
        return MappingProxyType(self._all())


def _like_a_dicts(name: str) -> Callable[[IdsView, object], Any]:
    def operator(view: IdsView, other: object) -> Any:
        return getattr(view._all().keys(), name)(other._all().keys() if isinstance(other, IdsView) else other)

    return operator


# Those of ``KeysView`` would ask SQLite for each element, and accept other operands.
for _name in ("eq", "ne", "lt", "le", "gt", "ge", "and", "rand", "or", "ror", "sub", "rsub", "xor", "rxor"):
    setattr(IdsView, f"__{_name}__", _like_a_dicts(f"__{_name}__"))
