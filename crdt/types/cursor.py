"""The base class of the handles of texts and lists, and their cursors.

An index becomes stale when another replica inserts or removes before it. A cursor names an element, so it stays valid.
"""

import operator
from typing import Annotated, Any, ClassVar

import msgspec

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.sequence.edits import RANGES_MAX, Erase, Place, write_place, write_targets
from gossamer.crdt.sequence.sequence import SequenceStore
from gossamer.crdt.sequence.successors import ElementRun, first_kept, runs_from
from gossamer.crdt.types.handle import Container

# An anchor is JSON: the names of actors, and runs of elements that refer to them by index. Programs store anchors, so
# later versions must still read this format.
_Number = Annotated[int, msgspec.Meta(ge=0)]
_Anchor = tuple[list[str], list[tuple[_Number, tuple[_Number, _Number, _Number, _Number]]]]


class SequenceHandle(Container):
    """Translates the indices of a text or list into operations, which name elements."""

    __slots__ = ()
    _store: ClassVar[Any]
    _erase: ClassVar[type[Erase]]

    def __len__(self) -> int:
        store = self._doc.find(self._path, self._store)
        return 0 if store is None else store.spans.live

    def clear(self) -> None:
        """Remove all elements, as one change."""
        self._remove(0, len(self))

    def cursor(self, index: int) -> Cursor:
        """Return a cursor that follows the element now at ``index``. A cursor at the end stays at the end."""
        size = len(self)
        index = operator.index(index)
        if not 0 <= index <= size:
            raise IndexError(f"index {index} is out of range for length {size}")
        store = self._doc.find(self._path, self._store)
        if size and (store is None or not store.spans.live):
            store = self._doc.target(self._path, self._store)  # the elements of a default have no names yet
        return self._cursor_of([] if index == size else list(runs_from(store, index)))

    def cursor_from(self, anchor: str) -> Cursor:
        """Return the cursor with this ``anchor``, which any replica may have made for this text or list.

        Raises ``InvalidValue`` if it is not an anchor.
        """
        try:
            actors, entries = msgspec.json.decode(anchor, type=_Anchor)
            runs = [ElementRun(actors[actor], edges) for actor, edges in entries]
        except msgspec.DecodeError, IndexError, TypeError, UnicodeError:
            raise InvalidValue(f"cursor_from() takes the `anchor` of a cursor, not {anchor!r:.80}") from None
        return self._cursor_of(runs)

    def _cursor_of(self, runs: list[ElementRun]) -> Cursor:
        name = None
        if runs:
            seq, offset, _, _ = runs[0].edges
            name = (runs[0].actor, seq, offset)
        cursor = Cursor(self, name)
        cursor._runs = runs
        return cursor

    def _place(self, store: SequenceStore | None, index: int) -> Place:
        """Encode the position before ``index``, for the next operation."""
        if store is None:
            return 0
        doc = self._doc
        author = store.authors.get(doc.index)
        if author is not None and store.spans.is_end_of(author.tail, index):
            return doc.upcoming - author.last  # right after this actor's latest element, as when typing
        return write_place(store, store.edge(index), doc)

    def _checked(self, index: int) -> int:
        """Return ``index`` counted from the start. Raises ``IndexError``."""
        size = len(self)
        index = operator.index(index)
        if not -size <= index < size:
            raise IndexError(f"index {index} is out of range for length {size}")
        return index % size

    def _drop(self, index: int | slice) -> None:
        """Do ``del self[index]``."""
        if isinstance(index, slice):
            wanted = range(*index.indices(len(self)))
            if wanted.step == 1 and wanted:
                self._remove(wanted[0], len(wanted))
            elif wanted:
                with self._doc.together():
                    for position in sorted(wanted, reverse=True):
                        self._remove(position, 1)
        else:
            self._remove(self._checked(index), 1)

    def _remove(self, index: int, count: int) -> None:
        """Remove ``count`` elements, starting at ``index``. The caller has checked that they exist."""
        doc = self._doc
        store = doc.target(self._wire, self._store)
        if not count:
            return
        ranges = store.ranges(index, count)
        if len(ranges) > 1:
            ranges.sort(key=self._own_ranges_first)
        if len(ranges) <= RANGES_MAX:
            doc.write(self._erase(self._wire, write_targets(store, ranges, doc)), True, store)
            return
        with self._doc.together():
            for at in range(0, len(ranges), RANGES_MAX):
                doc.write(self._erase(self._wire, write_targets(store, ranges[at : at + RANGES_MAX], doc)))

    def _own_ranges_first(self, elements: tuple[int, int, int]) -> tuple[bool, tuple[int, int, int]]:
        """A sort key that groups ranges by actor, beginning with this one."""
        actor, _, _ = elements
        return actor != self._doc.index, elements


class Cursor:
    """A position in a text or list that follows its element when others are inserted or removed.

    ``name`` identifies that element on every replica as ``(actor, seq, offset)``. To store a cursor or send it to other
    nodes, use ``anchor``.
    """

    __slots__ = ("_handle", "_runs", "name")

    def __init__(self, handle: SequenceHandle, name: tuple[str, int, int] | None) -> None:
        self._handle = handle
        self.name = name
        self._runs: list[ElementRun] = []  # the element, and its successors in case it is purged
        if name is not None:
            actor, seq, offset = name
            self._runs.append(ElementRun(actor, (seq, offset, seq, offset)))

    @property
    def index(self) -> int:
        """The current position. If the element was removed, this is where it was.

        If the element was purged, with its record or by a stored purge, the cursor follows the next one that remains of
        those that came after it when the cursor was made. If none remains, it is at the end.
        """
        store = self._handle._doc.find(self._handle._path, self._handle._store)
        if self.name is None or store is None:
            return len(self._handle)
        actor, seq, offset = self.name
        index = self._handle._doc.actors.find(actor)
        element = 0 if index is None else store.element(index, seq, offset)
        element = element or first_kept(store, self._runs)
        return store.index_of(store.place_of(element)) if element else len(self._handle)

    @property
    def anchor(self) -> str:
        """The cursor as a string that can be stored or sent. ``cursor_from`` of its text or list reads it."""
        actors = list(dict.fromkeys(run.actor for run in self._runs))
        entries = [(actors.index(run.actor), run.edges) for run in self._runs]
        return msgspec.json.encode((actors, entries)).decode()
