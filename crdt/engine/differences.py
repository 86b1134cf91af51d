"""Compares what two documents show, in steps that are all short, however large the documents are."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from functools import partial
from itertools import repeat

from crdt.core.causal import Store
from crdt.core.marks import TABLE_MARKS, is_reserved
from crdt.core.paged import differing_keys
from crdt.engine.events import Event, event_at
from crdt.types.map import MapStore
from crdt.types.register import RegisterStore

COMPARED_MAX = 10_000  # elements of a set or list; a longer one counts as changed, since comparing it would take long
STEP_ELEMENTS = 2  # take as long as one key
STEP_COPIES = 256  # of keys, likewise
ELEMENT_BYTES = 256  # of a register or a text


def differences(
    old: MapStore, current: Callable[[], MapStore], keys: Iterable[str] | None = None
) -> Iterator[Event | None]:  # fmt: skip
    """An event for each key, or each of ``keys``, that shows something else in ``current()``, and ``None`` after every
    few microseconds of work. Between two steps that may change or be replaced; ``old`` must stay as it is."""
    for key in _keys(old, current) if keys is None else keys:
        if key is None or is_reserved(key) or (yield from _is_same_with_marks(key, old, current)):
            yield None
            continue
        new = current()
        weight = 0 if (now := new.shown(key)) is None else weight_of(now)
        if now is not None and weight > COMPARED_MAX:  # its value is taken when it is looked at
            yield Event(key, (), now.kind, None, "", False, later=partial(now.value, new.names))
        else:
            yield event_at(new, (key,), new.names, "", False)
        yield from repeat(None, weight // STEP_ELEMENTS)


def _keys(old: MapStore, new: Callable[[], MapStore]) -> Iterator[str | None]:
    """Each key of either once; ``None`` where one comes again, since to pass over many takes long too."""
    yield from old.children
    yield from repeat(None, len(new().children) // STEP_COPIES)  # so a long copy does not follow other long work
    copy = tuple(new().children)  # the garbage collector looks at a tuple of texts once, at a list again and again
    yield from (None if key in old.children else key for key in copy)


def _is_same_with_marks(key: str, old: MapStore, current: Callable[[], MapStore]) -> Generator[None, None, bool]:
    for compared in (key, TABLE_MARKS + key):
        if not (yield from _is_same(old.shown(compared), current().shown(compared), old, current())):
            return False
    return True


def _is_same(before: Store | None, now: Store | None, old: MapStore, new: MapStore) -> Generator[None, None, bool]:
    if before is None or now is None or before.kind != now.kind:
        return before is now
    if isinstance(before, MapStore) and isinstance(now, MapStore):
        is_paged = before.paged is not None or now.paged is not None
        for key in differing_keys(before.children, now.children) if is_paged else _keys(before, lambda: now):
            if key is not None and not (yield from _is_same(before.shown(key), now.shown(key), old, new)):
                return False
            yield None
        return True
    if (weight := max(weight_of(before), weight_of(now))) > COMPARED_MAX:
        return False
    yield from repeat(None, weight // STEP_ELEMENTS)
    return bool(before.mark(old.names) == now.mark(new.names))


def weight_of(store: Store, most: int = COMPARED_MAX) -> int:
    """About how many elements are in it, at any depth. Counting ends above ``most``."""
    if isinstance(store, RegisterStore):
        return 1 + (len(store.last[2]) // ELEMENT_BYTES if store.last else 0)
    if isinstance(store, MapStore) and store.paged is not None:
        return most + 1
    weight = store.size() // (ELEMENT_BYTES if store.kind == "text" else 1)
    for _, below in store.inside() if weight <= most else ():
        weight += weight_of(below, most - weight)
        if weight > most:
            break
    return weight
