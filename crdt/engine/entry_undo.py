"""Undoes the writes of a transaction that put or remove whole entries of a table, and so have no object to restore."""

from collections.abc import Sequence

from gossamer.crdt.core.slots import Slot
from gossamer.crdt.engine.stale import Stale
from gossamer.crdt.types.map import MapStore

type Entry = Slot | bytes | None  # objects, an encoded body, or no entry
type FormerEntries = Sequence[tuple[MapStore, Sequence[Entry]]]  # what each map had under the ids


class ReplacedEntries:
    """Takes the place of an object in the undo log. Its memento is the ``FormerEntries`` of these records."""

    __slots__ = ("_ids", "_key", "_stale")

    def __init__(self, stale: Stale, key: str, ids: Sequence[str]) -> None:
        self._stale = stale
        self._key = key
        self._ids = ids

    def restore(self, former: FormerEntries) -> None:
        for store, entries in former:
            for id, entry in zip(self._ids, entries, strict=True):
                put_entry(store, id, entry)
        self._stale.invalidate_records(self._key, self._ids)


def put_entry(store: MapStore, id: str, entry: Entry) -> None:
    """Replace an entry that the open transaction has written. Only a paged map takes an encoded one."""
    paged = store.paged
    if paged is not None:
        paged.replace_written(id, entry)
    elif entry is None:
        store.children.pop(id, None)
    else:
        assert not isinstance(entry, bytes)
        store.children[id] = entry
