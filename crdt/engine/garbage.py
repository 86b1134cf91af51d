"""A writer's clean-up: discards what it can without asking any other replica, and without changing any merge.

A removal leaves tombstones for the operations that had not seen it. They stay for good. Waiting until all known
replicas have seen the removal would not make it safe to discard them, since a writer that no replica knows is always
possible. So the clean-up does only this:

- It discards this actor's spent counter rows. No other actor can continue them (``counter_rows``).
- It replaces the elements in the tombstones of remove-wins sets by digests, so that they can be erased.

Both are operations in the log, so equal clocks still mean equal states.
"""

from collections.abc import Iterator
from operator import attrgetter
from typing import NamedTuple

import msgspec

from gossamer.crdt.core.causal import Store
from gossamer.crdt.core.path import Step, as_wire, below
from gossamer.crdt.core.slots import Slots
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.sequence.nested import ListStore
from gossamer.crdt.types.bounded import BoundedStore
from gossamer.crdt.types.counter import CounterStore
from gossamer.crdt.types.counter_rows import RowStore
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore
from gossamer.crdt.types.remove_wins_set import StrictSetStore

# Work is counted in objects or elements that are visited.
STEP_WORK = 1024  # one step, of a few milliseconds
BLOCK_WORK = 32  # reading an entry of a paged map, for which a block may have to be decoded
OPERATION_WORK = 4  # asking an object for its garbage, or writing an operation

_encode = msgspec.msgpack.Encoder().encode
# The types that can have garbage, as an encoded entry names them.
_KINDS = [_encode(store.kind) for store in (CounterStore, BoundedStore, StrictSetStore)]


class _Found(NamedTuple):
    """An object with garbage."""

    order: bytes  # a sort key that is the same in every run, which the order of a dict is not
    path: tuple[Step, ...]
    store: type[Store]


def collect(doc: DocumentWriter) -> Iterator[int]:
    """Implement ``Document.collect_garbage_in_steps``, by grouping the work of ``_collect`` into steps."""
    root = doc._root
    step_work = 0
    discarded = 0
    _require_writable(doc)
    for work, count in _collect(doc):
        step_work += work
        discarded += count
        if step_work >= STEP_WORK:
            yield discarded
            if doc._root is not root:  # the state was replaced, and may number its actors differently
                return
            step_work = 0
            discarded = 0
            _require_writable(doc)
    yield discarded


def _require_writable(doc: DocumentWriter) -> None:
    doc._require_committed()
    doc.require_open()


def _collect(doc: DocumentWriter) -> Iterator[tuple[int, int]]:
    """Yield amounts of work, each with the number of items that it has discarded."""
    if doc.overtaken:
        doc.retire(*doc.overtaken)
    # Entries with tombstones stay for good, and an idle replica must not read them all at each call.
    searched = (sum(doc._clock), doc.index)
    if searched == doc._searched:
        return
    doc.actors.with_removed_rows.discard(doc.index)
    found: list[_Found] = []
    for work in _search(doc, doc._root, (), b"", found):
        yield work, 0
    for _, path, store_type in sorted(found, key=attrgetter("order")):
        store = doc.find(path, store_type)  # changes arrive between steps
        discarded = _discard(doc, path, store) if _has_garbage(doc, store) else 0
        yield (BLOCK_WORK if doc.has_paged_maps else OPERATION_WORK) + discarded, discarded
    doc._searched = searched


def _has_garbage(doc: DocumentWriter, store: Store | None) -> bool:
    if isinstance(store, RowStore):
        return store.is_spent(doc.index)
    return type(store) is StrictSetStore and bool(store.removed)


def _discard(doc: DocumentWriter, path: tuple[Step, ...], store: RowStore | StrictSetStore) -> int:
    """Write the operation that discards the garbage of ``store``. Returns the number of rows or elements."""
    if isinstance(store, RowStore):
        doc.write(store.forget_own_row(as_wire(path), doc), True)
        return 1
    count = len(store.removed)
    doc.write(store.conceal_all(as_wire(path), doc), True)
    return count


def _search(
    doc: DocumentWriter, holder: Store, path: tuple[Step, ...], order: bytes, found: list[_Found]
) -> Iterator[int]:
    """Add the objects with garbage below ``holder`` to ``found``. Yields the work that it does, in small amounts."""
    slots = holder.objects if isinstance(holder, ListStore) else holder
    if not isinstance(slots, Slots):
        return
    if isinstance(slots, MapStore) and slots.paged is not None:
        for key in slots.notable_keys():
            body = slots.paged.encoded(key)
            if body is None or any(kind in body for kind in _KINDS):  # most have only the tombstones of a sequence
                yield from _search_at(doc, slots, key, path, order, found)
            yield BLOCK_WORK
        return
    # The keys are copied, since they may change between steps. For 300,000 that takes 20 ms, and is a step of its own.
    is_large = len(slots.children) > STEP_WORK
    if is_large:
        yield STEP_WORK
    keys = tuple(slots.children)
    if is_large:
        yield STEP_WORK
    for at in range(0, len(keys), STEP_WORK):
        portion = keys[at : at + STEP_WORK]
        # Most objects are registers, which leave no garbage.
        candidates = [key for key in portion if type(slots.children.get(key)) is not RegisterStore]
        for key in candidates:
            yield from _search_at(doc, slots, key, path, order, found)
        yield len(portion)


def _search_at(
    doc: DocumentWriter, slots: Slots, step: Step, parent: tuple[Step, ...], parent_order: bytes, found: list[_Found]
) -> Iterator[int]:
    for store in slots.at(step):
        path = below(parent, step)
        order = parent_order + _sort_key(step, store.kind)
        if _has_garbage(doc, store):
            found.append(_Found(order, path, type(store)))
        yield OPERATION_WORK
        yield from _search(doc, store, path, order, found)


def _sort_key(step: Step, kind: str) -> bytes:
    """Return bytes that sort the children of one object as ``Store.inside`` does."""
    if isinstance(step, str):
        return _encode(step) + kind.encode() + b"\0"
    actor, seq, offset = step
    return b"%b\0%b%b%b\0" % (actor.encode(), seq.to_bytes(8), offset.to_bytes(8), kind.encode())
