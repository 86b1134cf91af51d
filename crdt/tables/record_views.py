"""The results of ``Table.values`` and ``Table.items``: the records of one moment, which are built a page at a time."""

from collections.abc import Callable, ItemsView, Iterator, ValuesView
from functools import cached_property
from itertools import chain
from typing import Any, NoReturn

from gossamer.crdt.tables.listing import Listing, Page


class _Records:
    """``build`` returns the records of a page by id. It leaves none out if it ``is_strict``."""

    _is_value = True  # any thread may use it, also after the node has stopped

    def __init__(self, rows: Listing, build: Callable[[Page], dict[str, Any]], is_strict: bool) -> None:
        self._rows = rows
        self._build = build
        self._is_strict = is_strict

    def _parts(self, is_reversed: bool = False) -> Iterator[dict[str, Any]]:
        return map(self._build, self._rows.pages(is_reversed))

    @cached_property
    def _mapping(self) -> dict[str, Any]:
        """All records at once. The base classes in ``collections.abc`` search it."""
        return {id: record for part in self._parts() for id, record in part.items()}

    def __len__(self) -> int:
        return len(self._rows) if self._is_strict else sum(map(len, self._parts()))

    def __reduce__(self) -> NoReturn:
        raise TypeError("cannot pickle or copy a view of a table: use list() of it")


class RecordValues(_Records, ValuesView[Any]):
    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(map(dict.values, self._parts()))

    def __reversed__(self) -> Iterator[Any]:
        return chain.from_iterable(reversed(part.values()) for part in self._parts(is_reversed=True))

    def __repr__(self) -> str:
        return repr(self._mapping.values())


class RecordItems(_Records, ItemsView[str, Any]):
    def __iter__(self) -> Iterator[tuple[str, Any]]:
        return chain.from_iterable(map(dict.items, self._parts()))

    def __reversed__(self) -> Iterator[tuple[str, Any]]:
        return chain.from_iterable(reversed(part.items()) for part in self._parts(is_reversed=True))

    def __repr__(self) -> str:
        return repr(self._mapping.items())
