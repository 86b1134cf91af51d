"""Deletes the fields of a record together with their tombstones, so that a table whose records expire does not grow.

The same change purges its lists and texts, and discards the author's own counter rows. It asks no other replica, and
commutes with all concurrent changes (``sequence.purge``). Each other writer of its counters discards its own rows later
(``engine.garbage``).

A concurrent insertion loses its position, and a concurrent write into a purged list item is dropped. The record's
tombstone normally hides both. In a plain map they would be visible, so its deletes purge nothing.
"""

from collections.abc import Iterator

from gossamer.crdt.core.causal import Store
from gossamer.crdt.core.path import Step, as_wire
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.sequence.sequence import SequenceStore
from gossamer.crdt.types.counter_rows import RowStore
from gossamer.crdt.types.map import MapStore, delete, write_delete

# Edits can give a record any number of lists, and its delete must still fit into one change. What exceeds this estimate
# stays until the next ``expire``.
PURGES_BYTES_MAX = 256 << 10
ACTOR_BYTES = 24  # at most, for the range or the row of one actor

type Purgeable = tuple[tuple[Step, ...], SequenceStore | RowStore]


def purge_fields(doc: DocumentWriter, key: str, id: str) -> None:
    """Delete all that is stored under the record's id in the table's map."""
    path = (key, id)
    if next(_purgeable(doc, path), None) is None:
        delete(doc, path)
        return
    with doc.together():
        # This is written even if no field is visible. Undoing it is what undoes the purges, and its event covers them.
        write_delete(doc, path, doc.find((key,), MapStore))
        size = 0
        for place, store in list(_purgeable(doc, path)):
            actors = len(store.authors) if isinstance(store, SequenceStore) else 1
            size += len(str(place).encode()) + ACTOR_BYTES * actors
            if size > PURGES_BYTES_MAX:
                break
            if isinstance(store, SequenceStore):
                doc.write(store.purge_all(as_wire(place), doc), True)
            else:
                doc.write(store.forget_own_row(as_wire(place), doc), True)


def _purgeable(doc: DocumentWriter, path: tuple[str, str]) -> Iterator[Purgeable]:
    """Yield the sequences at or below ``path``, and the counters with a row of this actor, outside of any list."""
    table = doc.find(path[:-1], MapStore)
    for store in [] if table is None else table.at(path[-1]):
        yield from _purgeable_in(doc, path, store)


def _purgeable_in(doc: DocumentWriter, path: tuple[Step, ...], store: Store) -> Iterator[Purgeable]:
    if isinstance(store, SequenceStore):
        if store.authors:  # an open transaction keeps empty objects
            yield path, store
    elif isinstance(store, RowStore):
        if doc.index in store.table:
            yield path, store
    else:
        for step, child in store.inside():
            yield from _purgeable_in(doc, (*path, step), child)
