"""Restores one object from an export, with ordinary writes. Only the differences from its ``Content`` are written.

Each write fits a change. The generators yield where the document may change before they continue. That is never inside
a list or a text, whose indices would shift.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from gossamer.crdt.core.causal import Store
from gossamer.crdt.core.errors import ChangeTooLarge
from gossamer.crdt.core.hlc import RESTORED_STAMP
from gossamer.crdt.core.path import Route
from gossamer.crdt.core.value import VALUE_BYTES_MAX, unpack
from gossamer.crdt.defaults import marks
from gossamer.crdt.export.content import COUNTERS, DEFAULT, FLAGS, PLAIN, SETS, Content, content_of, fingerprint
from gossamer.crdt.sequence.difference import common_runs, difference
from gossamer.crdt.sequence.nested import REVIVED, marker_of
from gossamer.crdt.types.add_wins_set import Set
from gossamer.crdt.types.bounded import Bounded
from gossamer.crdt.types.counter import AMOUNT_MAX
from gossamer.crdt.types.handle import HANDLES, Handle, Number
from gossamer.crdt.types.list import List
from gossamer.crdt.types.map import MapStore, delete
from gossamer.crdt.types.objects import Map, Objects
from gossamer.crdt.types.register import RegisterStore
from gossamer.crdt.types.text import CHUNK, Text

type Steps = Iterator[None]


def finish(steps: Iterable[None]) -> None:
    """Take all steps at once."""
    for _ in steps:
        pass


def write_key(parent: Objects, key: str, wanted: Content | None) -> Steps:
    """Make ``key`` show ``wanted``, or nothing."""
    if wanted is not None and wanted.kind == DEFAULT:
        with parent._doc.together():  # in between, the default would count as deleted
            finish(_replace_key(parent, key, wanted))
        yield
    else:
        yield from _replace_key(parent, key, wanted)


def _replace_key(parent: Objects, key: str, wanted: Content | None) -> Steps:
    stores = _live(parent, key)
    if len(stores) > 1 and _shows(parent, stores, wanted):
        return
    if wanted is not None and has_copies(parent, key) and not _shows(parent, stores, wanted):
        forget_copies(parent, key, wanted.kind)
    if stores:
        shown = _handle(parent, key, stores[0])
        # After a clash of types, the hidden object would appear as soon as the visible one is empty for a moment.
        if wanted is None or len(stores) > 1 or not _can_become(shown, wanted):
            delete_key(parent, key)
    if wanted is not None:
        yield from _write(parent._open(wanted.store_kind, key), wanted)
    yield


def _shows(parent: Objects, stores: list[Store], wanted: Content | None) -> bool:
    # The kinds come first, so that a top-level map is not copied.
    if not stores or wanted is None or stores[0].kind != wanted.store_kind:
        return False
    return content_of(stores[0], parent._doc.actors) == wanted


def has_copies(parent: Objects, key: str) -> bool:
    """Whether a default at ``key`` was expanded."""
    doc = parent._doc
    path = parent._at(key)
    if isinstance(path, Route) or doc.find(marks.group_of(path), MapStore) is None:
        return False
    return doc.find(marks.mark_of(path, "copies"), RegisterStore) is not None


def forget_copies(parent: Objects, key: str, wanted_kind: str) -> None:
    """Keep the merging of an expanded default from moving or removing what is about to be written.

    The mark of a single copy stays while its object does, so that a copy that arrives later is still merged.
    """
    doc = parent._doc
    path = parent._at(key)
    copies = doc.find(marks.mark_of(path, "copies"), RegisterStore)
    if copies is not None and (copies.more or wanted_kind == DEFAULT):
        delete(doc, marks.mark_of(path, "copies"))
        delete(doc, marks.mark_of(path, "removed"))


def _live(parent: Objects, key: str) -> list[Store]:
    store = parent._doc.find(parent._path, MapStore)
    return [] if store is None else store.live(key)


def _handle(parent: Objects, key: str, store: Store) -> Handle:
    return HANDLES[store.kind](parent._doc, parent._at(key))


def _can_become(handle: Handle, wanted: Content) -> bool:
    """Whether writes to this object can lead to ``wanted``. If not, a new one takes its place."""
    if handle._store.kind != wanted.store_kind:
        return False
    if isinstance(handle, Bounded):
        return bool(handle.value - wanted.value <= handle.rights)
    return not (wanted.kind == "multi" and wanted.is_empty and handle.value)


def _write(handle: Any, wanted: Content) -> Steps:
    if wanted.kind == "map":
        for key in sorted({*handle.keys(), *wanted.value}):
            yield from write_key(handle, key, wanted.value.get(key))
        return
    store = handle._doc.find(handle._path, handle._store)
    current = None
    if store is not None and store.is_live():
        content = content_of(store, handle._doc.actors)
        if content == wanted:
            return
        current = content.value
    if wanted.kind == "register":
        handle.set(unpack(wanted.value))
    elif wanted.kind == DEFAULT:
        # Not the stamp of a declaration, which every replica removes once the default has been replaced.
        with handle._doc.weakly(RESTORED_STAMP):
            handle.set(unpack(wanted.value))
    elif wanted.kind == "multi":
        # Each write of an actor replaces its earlier one, so it cannot leave several values.
        if wanted.value and current != wanted.value[:1]:
            handle.set(unpack(wanted.value[0]))
    elif wanted.kind in COUNTERS:
        _write_sum(handle, wanted.value)
    elif wanted.kind in SETS:
        yield from _write_set(handle, set(current or ()), set(wanted.value))
    elif wanted.kind in FLAGS:
        if wanted.value:
            handle.enable()
        elif current:
            handle.disable()
    elif wanted.kind == "text":
        _write_text(handle, wanted.value)
    else:
        _write_list(handle, current or [], wanted.value)


def _write_sum(counter: Number, total: int) -> None:
    while True:  # at least once, since a counter at 0 exists only after a write
        counter += max(-AMOUNT_MAX, min(total - counter.value, AMOUNT_MAX))
        if counter.value == total:
            return


def _write_set(handle: Set, current: set[bytes], wanted: set[bytes]) -> Steps:
    for raw in sorted(current ^ wanted):
        if raw in wanted:
            handle.add(unpack(raw))
        else:
            handle.discard(unpack(raw))
        yield


def _write_text(text: Text, wanted: str) -> None:
    for start, end, inserted in reversed(difference(text.value, wanted)):
        _delete_range(text, start, end)
        for offset in range(0, len(inserted), CHUNK):
            text.insert(start + offset, inserted[offset : offset + CHUNK])


def _write_list(handle: List, current: list[Content], wanted: list[Content]) -> None:
    """Keep the common elements. Between them, edit in place if the counts match, and replace otherwise."""
    runs = common_runs([*map(fingerprint, current)], [*map(fingerprint, wanted)])
    consumed = 0  # elements of ``current``
    done = 0  # elements of ``wanted``: the list begins with these
    for old_start, new_start, size in [*runs, (len(current), len(wanted), 0)]:
        if old_start - consumed != new_start - done:
            _delete_range(handle, done, done + old_start - consumed)
            _insert(handle, done, wanted[done:new_start])
            done = new_start
        for index in range(done, new_start + size):
            _write_element(handle, index, current[index - new_start + old_start], wanted[index])
        consumed = old_start + size
        done = new_start + size


def _write_element(handle: List, index: int, current: Content, wanted: Content) -> None:
    if current == wanted:
        return
    raw, _ = handle._at_index(index)
    # A removed object that a concurrent write has kept would vanish as soon as it is empty for a moment.
    if current.kind != PLAIN and raw != REVIVED:
        element = handle._open(current.store_kind, index)
        if _can_become(element, wanted):
            finish(_write(element, wanted))
            return
    _delete_range(handle, index, index + 1)
    _insert(handle, index, [wanted])


def _insert(handle: List, start: int, elements: list[Content]) -> None:
    batch: list[bytes] = []
    size = 0
    for count, element in enumerate(elements, 1):
        batch.append(element.value if element.kind == PLAIN else marker_of(element.store_kind))
        size += len(batch[-1])
        # One operation for a batch, since each one repeats the path.
        if count == len(elements) or size > VALUE_BYTES_MAX // 8 or elements[count].kind != element.kind:
            handle._insert(start + count - len(batch), batch)
            batch = []
            size = 0
    for index, element in enumerate(elements, start):
        if element.kind != PLAIN:
            finish(_write(handle._open(element.store_kind, index), element))


def delete_key(parent: Objects, key: str) -> None:
    try:
        parent.delete(key)
    except ChangeTooLarge:  # a delete names the totals of all counters below it
        for store in _live(parent, key):
            _empty(_handle(parent, key, store))
        parent.delete(key)


def _delete_range(handle: List | Text, start: int, end: int) -> None:
    try:
        del handle[start:end]
    except ChangeTooLarge:
        if end - start > 1:
            middle = (start + end) // 2
            _delete_range(handle, middle, end)
            _delete_range(handle, start, middle)
        elif isinstance(handle, List):
            size = len(handle)
            _empty(handle.map(start) if isinstance(handle[start], dict) else handle.list(start))
            if len(handle) == size:  # else only its content had kept it
                del handle[start]
        else:
            raise


def _empty(handle: Handle) -> None:
    if isinstance(handle, Map):
        for key in handle:
            delete_key(handle, key)
    elif isinstance(handle, List):
        _delete_range(handle, 0, len(handle))
