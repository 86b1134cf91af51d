"""Records as MessagePack, which is how the mirror stores them, and the list of rows that a query returns."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from operator import itemgetter
from typing import Any, TypeAlias

import msgspec

from gossamer.crdt.core.value import INT_MAX, INT_MIN, Value
from gossamer.crdt.tables import host

PAGE_ROWS = 256
MEMORY_BYTES_MAX = 4 << 20  # of the pages of one listing. Further ones wait in a temporary file
ROW_BYTES = 150  # what Python needs for a row, besides its record

Row: TypeAlias = tuple[Any, ...]  # an id, and the packed record unless only ids were asked for
type Page = list[Row]

_LARGE_INTEGER = 1  # the code of an extension of MessagePack, whose data is the number in decimal
_encode = msgspec.msgpack.Encoder().encode
_decode_page = msgspec.msgpack.Decoder(list[tuple[Any, ...]]).decode
unpack_record: Callable[[bytes], Value] = msgspec.msgpack.Decoder(ext_hook=lambda _, data: int(bytes(data))).decode


def pack_record(plain: Value) -> bytes:
    try:
        return _encode(plain)
    except OverflowError:  # a counter has grown beyond 64 bits
        return _encode(_with_large_integers(plain))


def _with_large_integers(plain: Value) -> Any:
    if type(plain) is dict:
        return {key: _with_large_integers(entry) for key, entry in plain.items()}
    if type(plain) is list:
        return [*map(_with_large_integers, plain)]
    is_large = type(plain) is int and not INT_MIN <= plain <= INT_MAX
    return msgspec.msgpack.Ext(_LARGE_INTEGER, b"%d" % plain) if is_large else plain


def pages_of(rows: Iterable[Row]) -> Iterator[Page]:
    unread = iter(rows)
    while page := [*islice(unread, PAGE_ROWS)]:
        yield page


class Listing:
    """Rows in their order, in bounded memory. Once all pages are added, any thread may read it any number of times."""

    __slots__ = ("_bytes", "_count", "_pages", "_spool")

    _is_value = True

    def __init__(self, rows: Iterable[Row] = ()) -> None:
        self._pages: list[Page | Callable[[], bytes]] = []
        self._count = 0
        self._bytes = 0  # of the pages in memory, except the first
        self._spool: host.Spool | None = None
        for page in pages_of(rows):
            self.add(page)

    def add(self, page: Page) -> None:
        self._count += len(page)
        if self._spool is not None:
            self._pages.append(self._spool.append(_encode(page)))
            return
        if self._pages:
            self._bytes += ROW_BYTES * len(page) + sum(map(len, map(itemgetter(-1), page)))
        self._pages.append(page)
        if self._bytes > MEMORY_BYTES_MAX:
            self._spool = host.new_spool()

    def page(self, number: int) -> Page:
        page = self._pages[number]
        return page if isinstance(page, list) else _decode_page(page())

    def pages(self, is_reversed: bool = False) -> Iterator[Page]:
        numbers: Sequence[int] = range(len(self._pages))
        return map(self.page, reversed(numbers) if is_reversed else numbers)

    def ids(self) -> Iterator[str]:
        return map(itemgetter(0), self)

    def __iter__(self) -> Iterator[Row]:
        return chain.from_iterable(self.pages())

    def __len__(self) -> int:
        return self._count


NO_ROWS = Listing()
