"""The text: a string that all replicas can edit at the same time.

It is a sequence whose elements are code points. ``crdt/sequence`` decides the order of concurrent insertions.
"""

import operator
from collections.abc import Callable
from functools import wraps
from typing import Annotated, Any, ClassVar, Concatenate, Self, overload

from msgspec import Meta

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import Needs, register
from gossamer.crdt.core.clock import INDEX_BITS
from gossamer.crdt.core.errors import InvalidBytes, InvalidValue
from gossamer.crdt.core.path import SHORT_KEY
from gossamer.crdt.core.sizes import WRITE_BYTES_MAX, Oversized
from gossamer.crdt.core.value import VALUE_BYTES_MAX
from gossamer.crdt.sequence.difference import Edit, difference
from gossamer.crdt.sequence.edits import Erase, Insert
from gossamer.crdt.sequence.fugue import ROOT
from gossamer.crdt.sequence.purge import Purge
from gossamer.crdt.sequence.sequence import SequenceStore
from gossamer.crdt.types.cursor import SequenceHandle
from gossamer.crdt.types.handle import shown
from gossamer.crdt.types.placeholders import default_of

CHUNK = VALUE_BYTES_MAX // 4  # this many code points always fit into an operation, at 4 bytes each in UTF-8


class InsertText(Insert, tag=11):
    """Insert one or more code points."""

    adds: ClassVar[bool] = True
    content: Annotated[str, Meta(min_length=1, max_length=VALUE_BYTES_MAX)]

    def check(self, needs: Needs) -> None:
        path = self.path
        if type(self.place) is not int or type(path) is not str or len(path) > SHORT_KEY:
            self.check_place(needs)
        size = len(self.content)
        if size > CHUNK and len(self.content.encode()) > VALUE_BYTES_MAX:
            raise InvalidBytes("malformed change: text length is out of range")


class EraseText(Erase, tag=12):
    """Remove code points."""


class PurgeText(Purge, tag=46):
    """Discard the tombstones of removed code points."""


@register(InsertText, EraseText, PurgeText)
class TextStore(SequenceStore):
    """A sequence of code points."""

    __slots__ = ()
    kind = "text"
    _purge = PurgeText
    erase = SequenceStore.hide  # a text has no moves to follow

    def content(self) -> str:
        return "".join(self.spans.contents())

    def part(self, index: int, count: int) -> str:
        """Return ``count`` visible code points, starting at ``index``. The caller has checked that they exist."""
        parts = self.spans.visible_parts(index, count)
        return "".join([span.content[offset : offset + size] for span, offset, size in parts])

    def value(self, names: ActorTable) -> str:
        return self.content()


def _reads[**P, T](method: Callable[Concatenate[str, P], T]) -> Callable[Concatenate[Any, P], T]:
    @wraps(method)
    def read(self: Any, *args: P.args, **named: P.kwargs) -> T:
        return method(self.value, *args, **named)

    return read  # type: ignore[return-value]  # mypy objects only to the name of the first parameter


class StringMethods(SequenceHandle):
    """The methods of ``str`` that a text offers. They read its current value, and change nothing."""

    __slots__ = ()

    casefold = _reads(str.casefold)
    count = _reads(str.count)
    encode = _reads(str.encode)
    endswith = _reads(str.endswith)
    find = _reads(str.find)
    index = _reads(str.index)
    isspace = _reads(str.isspace)
    lower = _reads(str.lower)
    partition = _reads(str.partition)
    rfind = _reads(str.rfind)
    rindex = _reads(str.rindex)
    rpartition = _reads(str.rpartition)
    split = _reads(str.split)
    splitlines = _reads(str.splitlines)
    startswith = _reads(str.startswith)
    strip = _reads(str.strip)
    title = _reads(str.title)
    upper = _reads(str.upper)

    def __str__(self) -> str:
        return str(self.value)

    def __format__(self, how: str) -> str:
        return format(str(self), how)

    def __contains__(self, text: str) -> bool:
        return shown(text) in self.value

    def __add__(self, other: str) -> str:
        return str(self) + shown(other)  # type: ignore[no-any-return]

    def __radd__(self, other: str) -> str:
        return other + str(self)


class Text(StringMethods):
    """A shared string that several replicas can edit at the same time. It also has common methods of ``str``.

    Indices count code points, and negative ones count from the end. An index out of range raises ``IndexError`` and
    changes nothing.
    """

    __slots__ = ()
    _store = TextStore
    _erase = EraseText

    def insert(self, index: int, text: str) -> None:
        """Insert ``text`` before ``index``. Raises ``InvalidValue`` if it is not a valid string."""
        if type(text) is not str or not text.isascii() or len(text) > WRITE_BYTES_MAX:
            _require_text(text, WRITE_BYTES_MAX)
        doc = self._doc
        store = doc.target(self._wire, TextStore, False)
        stored = 0 if store is None else store.spans.live
        size = stored or len(self)
        index = operator.index(index)
        if index < 0:
            index += size
        if not 0 <= index <= size:
            raise IndexError(f"index {index} is out of range for a text of length {size}")
        if not stored:
            store = doc.target(self._wire, TextStore)  # a default is expanded only for a valid index
        if len(text) <= CHUNK:
            if text:
                doc.write(InsertText(self._wire, self._place(store, index), text), True, store)
            return
        with self._doc.together():
            for at in range(0, len(text), CHUNK):
                place = self._place(doc.find(self._path, TextStore), index + at)
                doc.write(InsertText(self._wire, place, text[at : at + CHUNK]))

    def append(self, text: str) -> None:
        """Add ``text`` at the end."""
        self.insert(len(self), text)

    def delete(self, index: int, count: int = 1) -> None:
        """Remove ``count`` code points, starting at ``index``."""
        self._remove(*self._checked_range(index, count))

    @overload
    def replace(self, index: int, count: int, text: str) -> None: ...
    @overload
    def replace(self, index: str, count: str, text: int = -1) -> str: ...
    def replace(self, index: Any, count: Any, text: Any = -1) -> Any:
        """Replace ``count`` code points, starting at ``index``, with ``text``, as one change.

        Called with two strings, this is ``str.replace(old, new, count=-1)``: it returns a plain string and changes
        nothing.
        """
        if type(index) is str:
            return self.value.replace(index, count, text)
        _require_text(text, WRITE_BYTES_MAX)
        index, count = self._checked_range(index, count)
        with self._doc.together():
            self._remove(index, count)
            self.insert(index, text)
        return None

    def edit(self, new: str, base: str | None = None) -> None:
        """Apply the difference between ``base`` and ``new``, as one change.

        ``base`` defaults to the current text. Edits that other replicas have made since ``base`` are kept.
        """
        old = self.value if base is None else base
        _require_text(old)
        _require_text(new, len(old) + WRITE_BYTES_MAX)
        edits = self._edits(old, new)
        with self._doc.together():
            for begin, end, text in reversed(edits):  # from the end, so that the other indices stay valid
                self.delete(begin, end - begin)
                self.insert(begin, text)

    def _edits(self, base: str, new: str) -> list[Edit]:
        """Return the difference between ``base`` and ``new``, as edits of the current text."""
        now = self.value
        edits = difference(base, new)
        return edits if base == now else _rebase_edits(base, now, edits)

    @overload
    def __getitem__(self, index: int) -> str: ...
    @overload
    def __getitem__(self, index: slice) -> str: ...
    def __getitem__(self, index: Any) -> str:
        if not isinstance(index, slice):
            index, _ = self._checked_range(index, 1)
            index = slice(index, index + 1)
        places = range(len(self))[index]
        if not places:
            return ""
        low, high = sorted((places[0], places[-1]))
        store = self._doc.find(self._path, TextStore)
        if store is None or not store.spans.live:
            return self.value[index]
        return store.part(low, high + 1 - low)[:: places.step]  # type: ignore[no-any-return]

    def __delitem__(self, index: int | slice) -> None:
        self._drop(index)

    def __iadd__(self, text: str) -> Self:  # type: ignore[override]
        self.append(text)
        return self

    @property
    def value(self) -> str:
        """The content as a ``str``. Empty if the text does not exist."""
        store = self._doc.find(self._path, TextStore)
        if store is None or not store.spans.live:
            return default_of(self._doc, self._path, TextStore) or ""
        return store.content()  # type: ignore[no-any-return]

    def __len__(self) -> int:
        store = self._doc.find(self._path, TextStore)
        stored = 0 if store is None else store.spans.live
        return stored or len(self.value)

    def _checked_range(self, index: int, count: int) -> tuple[int, int]:
        """Return ``index`` counted from the start, and ``count``. Raises ``IndexError`` if they exceed the text."""
        size = len(self)
        index = operator.index(index)
        count = operator.index(count)
        if index < 0:
            index += size
        if count < 0 or not 0 <= index <= size - count:
            raise IndexError(f"count {count} at index {index} is out of range for a text of length {size}")
        return index, count


def _require_text(text: object, length_max: int | None = None) -> None:
    """Raise ``InvalidValue`` unless ``text`` is a string that UTF-8 can encode, and not too long for one write."""
    if type(text) is not str:
        raise InvalidValue(f"text must be a str, got {type(text).__name__}")
    if length_max is not None and len(text) > length_max:
        raise Oversized(len(text) - length_max + WRITE_BYTES_MAX, WRITE_BYTES_MAX, "one write")
    try:
        text.encode()
    except UnicodeEncodeError as wrong:
        raise InvalidValue(f"text contains a lone surrogate: {wrong}") from None


def _rebase_edits(base: str, now: str, edits: list[Edit]) -> list[Edit]:
    """Translate edits of ``base`` into edits of ``now``.

    A temporary sequence is edited from ``base`` to ``now``, so it knows where each code point of ``base`` has ended up.
    """
    store = TextStore()
    store.names = ActorTable()
    store.names.intern("editor")
    size = len(base)
    if size:
        store.insert(1 << INDEX_BITS, base, ROOT)
    for seq, (begin, end, text) in enumerate(reversed(difference(base, now)), 2):
        store.hide(0, begin + 1, end)
        if text:
            store.insert(seq << INDEX_BITS, text, store.edge(_index(store, begin, size)))
    rebased = []
    for begin, end, text in edits:
        # Only what is left of the range is deleted. What others have inserted into it stays.
        deletions = []
        for _, low, high, _ in store.visible_pieces([(0, begin + 1, end)]):
            start = _index(store, low - 1, size)
            deletions.append((start, start + high - low + 1, ""))
        if deletions:
            at, _, _ = deletions[0]
        else:
            at = _index(store, begin, size)
        rebased.append((at, at, text))
        rebased += deletions
    return rebased


def _index(store: TextStore, at: int, size: int) -> int:
    """Return the current index of code point ``at`` of the base, or of its tombstone. The base had ``size`` of them."""
    return store.index_of((at + 1) << INDEX_BITS) if at < size else store.spans.live
