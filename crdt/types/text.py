"""Text: code points that all replicas edit at the same time."""

from __future__ import annotations

import operator
from typing import Annotated, Any, ClassVar, Self, overload

from msgspec import Meta

from crdt.core.actors import ActorTable
from crdt.core.causal import Needs, register
from crdt.core.clock import INDEX_BITS
from crdt.core.errors import InvalidBytes, InvalidValue
from crdt.core.path import SHORT_KEY
from crdt.core.value import VALUE_BYTES_MAX
from crdt.sequence.difference import Edit, difference
from crdt.sequence.edits import Erase, Insert
from crdt.sequence.fugue import ROOT
from crdt.sequence.purge import Purge
from crdt.sequence.sequence import SequenceStore
from crdt.types.placeholders import default_of
from crdt.types.reading import Readable

CHUNK = VALUE_BYTES_MAX // 4  # as many code points surely fit


class InsertText(Insert, tag=11):
    """Put ``content`` in, at least one code point."""

    adds: ClassVar[bool] = True
    content: Annotated[str, Meta(min_length=1, max_length=VALUE_BYTES_MAX)]

    def check(self, needs: Needs) -> None:
        path = self.path
        if type(self.place) is not int or type(path) is not str or len(path) > SHORT_KEY:
            self.check_place(needs)
        size = len(self.content)
        if size > CHUNK and len(self.content.encode()) > VALUE_BYTES_MAX:
            raise InvalidBytes("a text of no allowed length")


class EraseText(Erase, tag=12):
    """Remove code points."""


class PurgeText(Purge, tag=46):
    """Forget removed code points, for good."""


@register(InsertText, EraseText, PurgeText)
class TextStore(SequenceStore):
    """A sequence of code points."""

    __slots__ = ()
    kind = "text"
    _purge = PurgeText
    erase = SequenceStore.hide  # without asking where things were moved

    def content(self) -> str:
        """All that shows."""
        return "".join([span.content for span in self.spans if span.live])

    def part(self, index: int, count: int) -> str:
        """So many code points from ``index`` on, which all show."""
        span: Any
        span, offset = self.spans.find(index)
        pieces = []
        while count:
            if span.live:
                pieces.append(span.content[offset : offset + count])
                count, offset = count - len(pieces[-1]), 0
            span = self.spans.after(span)
        return "".join(pieces)

    def value(self, names: ActorTable) -> str:
        return self.content()


class Text(Readable):
    """A shared string that several replicas can edit at the same time. It also has common methods of ``str``.

    Indices count code points, and negative ones count from the end. An index out of range raises ``IndexError`` and
    changes nothing.
    """

    __slots__ = ()
    _store = TextStore
    _erase = EraseText

    def insert(self, index: int, text: str) -> None:
        """Insert ``text`` before ``index``. Raises ``InvalidValue`` if it is not a valid string."""
        if type(text) is not str or not text.isascii():
            _require_text(text)
        doc = self._doc
        store = doc.target(self._wire, TextStore, False)
        stored = 0 if store is None else store.spans.live
        size = stored or len(self)
        index = operator.index(index)
        if index < 0:
            index += size
        if not 0 <= index <= size:
            raise IndexError(f"index {index} of a text of {size}")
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
        self._remove(*self._there(index, count))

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
        _require_text(text)
        index, count = self._there(index, count)
        with self._doc.together():
            self._remove(index, count)
            self.insert(index, text)
        return None

    def edit(self, new: str, base: str | None = None) -> None:
        """Apply the difference between ``base`` and ``new``, as one change.

        ``base`` defaults to the current text. Edits that other replicas have made since ``base`` are kept.
        """
        for text in (new, "" if base is None else base):
            _require_text(text)
        now = self.value
        edits = difference(now if base is None else base, new)
        if base is not None and base != now:
            edits = _carried(base, now, edits)
        with self._doc.together():
            for begin, end, text in reversed(edits):
                self.delete(begin, end - begin)
                self.insert(begin, text)

    @overload
    def __getitem__(self, index: int) -> str: ...
    @overload
    def __getitem__(self, index: slice) -> str: ...
    def __getitem__(self, index: Any) -> str:
        if not isinstance(index, slice):
            index, _ = self._there(index, 1)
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

    def _there(self, index: int, count: int) -> tuple[int, int]:
        """``count`` code points from ``index`` on, counted from the beginning. Raises ``IndexError``."""
        size, index, count = len(self), operator.index(index), operator.index(count)
        if index < 0:
            index += size
        if count < 0 or not 0 <= index <= size - count:
            raise IndexError(f"{count} from {index} on of a text of {size}")
        return index, count


def _require_text(text: object) -> None:
    """Raise ``InvalidValue`` unless a text may hold it."""
    if type(text) is not str:
        raise InvalidValue(f"a text takes str, got {type(text).__name__}")
    try:
        text.encode()
    except UnicodeEncodeError as wrong:
        raise InvalidValue(f"text with a lone surrogate: {wrong}") from None


def _carried(base: str, now: str, edits: list[Edit]) -> list[Edit]:
    """Edits of ``base`` as edits of ``now``: on a sequence that went the same way, where each letter is found again."""
    store = TextStore()
    store.names = ActorTable()
    store.names.intern("whoever")
    size = len(base)
    if size:
        store.insert(1 << INDEX_BITS, base, ROOT)
    for seq, (begin, end, text) in enumerate(reversed(difference(base, now)), 2):
        store.hide(0, begin + 1, end)
        if text:
            store.insert(seq << INDEX_BITS, text, store.hook(_index(store, begin, size), False))
    carried = []
    for begin, end, text in edits:
        visible = store.visible_pieces([(0, begin + 1, end)])
        pieces = [(_index(store, low - 1, size), high - low + 1) for _, low, high, _ in visible]
        at = pieces[0][0] if pieces else _index(store, begin, size)
        carried.append((at, at, text))
        carried += [(start, start + count, "") for start, count in pieces]
    return carried


def _index(store: TextStore, at: int, size: int) -> int:
    """Where letter ``at`` of what was put in first is now, or was."""
    return store.index_of((at + 1) << INDEX_BITS) if at < size else store.spans.live
