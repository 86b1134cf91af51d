"""The result of ``Table.keys`` for all but tiny tables: the ids at one moment, which are copied only if need be.

Until the table changes, a view asks the rows of its index. The first write makes the index call ``detach``, when those
rows are still the old ones. Most views are gone by then. A node detaches them all before a fork, since the child
could use neither the parent's files nor its locks.
"""

from collections.abc import Callable, Iterable, Iterator, KeysView
from contextlib import suppress
from itertools import islice
from operator import length_hint
from types import MappingProxyType
from typing import Any, NamedTuple, NoReturn
from weakref import WeakValueDictionary

from gossamer.crdt.mirror.mirror import Mirror
from gossamer.crdt.mirror.mirror_database import Failure
from gossamer.crdt.mirror.mirror_table import MirrorTable
from gossamer.crdt.tables.listing import NO_ROWS, PAGE_ROWS, Listing, Page

FIRST_IDS = 64  # a loop that ends within these reads no further ones
IDS_PER_LOOKUP = 8  # copying this many takes about as long as one lookup in SQLite


class _Source(NamedTuple):
    """Where the ids of an unchanged table are. ``table`` is None if its rows cannot be trusted."""

    mirror: Mirror[Any]
    table: MirrorTable | None
    scan: Callable[[], Iterable[str]]  # reads all records instead


class IdsView(KeysView[str]):
    """Behaves like the keys of a dict."""

    _is_value = True  # any thread may use it, also after the node has stopped

    def __init__(self, mirror: Mirror[Any], table: MirrorTable, scan: Callable[[], Iterable[str]]) -> None:
        self._source: _Source | None = _Source(mirror, table, scan)  # None once ``_copy`` has the ids
        self._copy = NO_ROWS
        self._dict: dict[str, None] | None = None  # only a loop needs no more than the copy
        _ATTACHED[id(self)] = self
        self._lookups_left = table.counts.rows // IDS_PER_LOOKUP  # after these, a copy is cheaper

    def forget_rows(self) -> None:
        """Read the records from now on, since the rows cannot be trusted. The caller holds the mirror's lock."""
        if self._source is not None:
            self._source = self._source._replace(table=None)

    def detach(self) -> Listing:
        """Return the ids, which it copies at the first call."""
        source = self._source
        if source is not None:
            with source.mirror.lock:
                if self._source is not None:  # another thread may have been quicker
                    self._copy = self._ask(lambda table: Listing(table.ids())) or Listing(zip(source.scan()))
                    self._source = None
        return self._copy

    def as_dict(self) -> dict[str, None]:
        if self._dict is None:
            self._dict = dict.fromkeys(self.detach().ids())
        return self._dict

    def _ask[T](self, question: Callable[[MirrorTable], T]) -> T | None:
        """Return the answer of the rows, or None if they are gone or cannot give it."""
        source = self._source
        if source is not None:
            with source.mirror.lock, suppress(Failure, UnicodeError):  # SQLite takes no lone surrogate
                table = None if self._source is None else self._source.table
                if table is not None:
                    return question(table)
        return None

    def __contains__(self, id: object) -> bool:
        if self._source is None:
            return id in self.as_dict()
        self._lookups_left -= 1
        # Another object may equal a text, or be unhashable.
        found = self._ask(lambda table: table.has_row(id)) if type(id) is str and self._lookups_left >= 0 else None
        return id in self.as_dict() if found is None else found

    def __len__(self) -> int:
        return self._ask(lambda table: table.counts.rows) or len(self.detach())

    def __iter__(self) -> Iterator[str]:
        first = self._ask(lambda table: [*table.ids(FIRST_IDS)])
        return _Iterator(self, first or [])

    def __reversed__(self) -> Iterator[str]:
        return reversed(self.as_dict())

    def __reduce__(self) -> NoReturn:
        raise TypeError("cannot pickle or copy the keys of a table: use list(table)")

    def __repr__(self) -> str:
        return repr(self.as_dict().keys())

    @property
    def mapping(self) -> MappingProxyType[str, None]:
        return MappingProxyType(self.as_dict())


class _Iterator(Iterator[str]):
    """Begins with the ids ``first``. Like that of a dict and unlike a generator, threads can share and copy it."""

    def __init__(self, view: IdsView, first: Page) -> None:
        self._view = view
        self._page = (0, first)  # the place of its first row, and its rows
        self._count = len(view)
        self._positions = iter(range(self._count))

    def __next__(self) -> str:
        at = next(self._positions)
        start, rows = self._page
        if not start <= at < start + len(rows):
            start = at - at % PAGE_ROWS
            rows = self._view.detach().page(at // PAGE_ROWS)
            self._page = (start, rows)
        id: str = rows[at - start][0]
        return id

    def __length_hint__(self) -> int:
        return length_hint(self._positions)

    def __reduce__(self) -> tuple[Any, ...]:
        return iter, ([*islice(self._view.detach().ids(), self._count - self.__length_hint__(), None)],)


_ATTACHED: WeakValueDictionary[int, IdsView] = WeakValueDictionary()


def detach_all() -> None:
    """Let each view copy its ids, before a fork."""
    while _ATTACHED:
        with suppress(Exception):  # another thread has dropped the last one, or the view raises again when it is used
            _ATTACHED.popitem()[1].detach()


def _like_a_dicts(name: str) -> Callable[[IdsView, object], Any]:
    def operator(view: IdsView, other: object) -> Any:
        return getattr(view.as_dict().keys(), name)(other.as_dict().keys() if isinstance(other, IdsView) else other)

    return operator


# Those of ``KeysView`` would ask SQLite for each element, and accept other operands.
for _name in ("eq", "ne", "lt", "le", "gt", "ge", "and", "rand", "or", "ror", "sub", "rsub", "xor", "rxor"):
    setattr(IdsView, f"__{_name}__", _like_a_dicts(f"__{_name}__"))
