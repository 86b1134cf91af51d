"""Compares the values of two documents, so that watchers get events when one replaces the other.

That runs on the event loop, so each step is short, however large the documents are.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from functools import partial
from itertools import repeat

from gossamer.crdt.core.causal import Store
from gossamer.crdt.core.marks import TABLE_MARKS, is_reserved
from gossamer.crdt.core.paged import differing_keys
from gossamer.crdt.engine.events import Event, event_at
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore

COMPARED_MAX = 10_000  # elements of a set or list; a longer one counts as changed, since comparing it would take long
STEP_ELEMENTS = 2  # elements whose comparison counts as one step, as that of a key does
STEP_COPIES = 256  # keys whose copying counts as one step
ELEMENT_BYTES = 256  # bytes of a register or a text that count as one element


def differences(
    old: MapStore, current: Callable[[], MapStore], keys: Iterable[str] | None = None
) -> Iterator[Event | None]:
    """Yield an event for each key, or each of ``keys``, whose value in ``current()`` differs from that in ``old``.

    It yields None every few microseconds. The current state may then change or be replaced, but ``old`` must not.
    """
    candidates = _keys(old, current) if keys is None else keys
    for key in candidates:
        if key is None or is_reserved(key) or (yield from _is_same_with_marks(key, old, current)):
            yield None
            continue
        new = current()
        now = new.shown(key)
        weight = 0 if now is None else weight_of(now)
        if now is not None and weight > COMPARED_MAX:  # its value is computed only if it is read
            yield Event(key, (), now.kind, None, "", False, later=partial(now.value, new.names))
        else:
            yield event_at(new, (key,), new.names, "", False)
        yield from repeat(None, weight // STEP_ELEMENTS)


def _keys(old: MapStore, new: Callable[[], MapStore]) -> Iterator[str | None]:
    """Yield each key of both maps once. A repeated key yields None, since skipping many takes time too."""
    yield from old.children
    yield from repeat(None, len(new().children) // STEP_COPIES)  # lets the caller pause before a long copy
    copy = tuple(new().children)  # the garbage collector scans a tuple of strings once, but a list each time
    yield from (None if key in old.children else key for key in copy)


def _is_same_with_marks(key: str, old: MapStore, current: Callable[[], MapStore]) -> Generator[None, None, bool]:
    """Compare the value at ``key``, and the marks of a table there, since a mark alone can change a record."""
    for compared in (key, TABLE_MARKS + key):
        if not (yield from _is_same(old.shown(compared), current().shown(compared), old, current())):
            return False
    return True


def _is_same(before: Store | None, now: Store | None, old: MapStore, new: MapStore) -> Generator[None, None, bool]:
    """Return whether two objects show the same value, and yield between steps. ``old`` and ``new`` are their roots."""
    if before is None or now is None or before.kind != now.kind:
        return before is now
    if isinstance(before, MapStore) and isinstance(now, MapStore):
        is_paged = before.paged is not None or now.paged is not None
        keys = differing_keys(before.children, now.children) if is_paged else _keys(before, lambda: now)
        for key in keys:
            if key is not None and not (yield from _is_same(before.shown(key), now.shown(key), old, new)):
                return False
            yield None
        return True
    weight = max(weight_of(before), weight_of(now))
    if weight > COMPARED_MAX:
        return False
    yield from repeat(None, weight // STEP_ELEMENTS)
    return bool(before.mark(old.names) == now.mark(new.names))


def weight_of(store: Store, limit: int = COMPARED_MAX, element_bytes: int = ELEMENT_BYTES) -> int:
    """Estimate the number of elements in ``store``, at any depth. Counting stops above ``limit``.

    Each ``element_bytes`` of a value or text count as one more element.
    """
    if isinstance(store, RegisterStore):
        if store.last is None:
            return 1
        _, _, raw = store.last
        return 1 + len(raw) // element_bytes
    if isinstance(store, MapStore) and store.paged is not None:
        return limit + 1
    weight = store.size() // (element_bytes if store.kind == "text" else 1)
    if weight > limit:
        return weight
    for _, child in store.inside():
        weight += weight_of(child, limit - weight, element_bytes)
        if weight > limit:
            break
    return weight
