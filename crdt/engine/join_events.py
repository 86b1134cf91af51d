"""Finds the keys that a join has changed. A snapshot has no operations, so values are compared before and after."""

from typing import Any

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.marks import DEFAULT_MARKS, TABLE_MARKS
from gossamer.crdt.core.value import sorted_keys
from gossamer.crdt.types.map import MapStore


class ValuesBeforeJoin:
    """The fingerprints of those top-level values in ``root`` that a join with ``other`` may change."""

    __slots__ = ("_before", "_names")

    def __init__(self, root: MapStore, other: MapStore, names: ActorTable) -> None:
        self._names = names
        ours = root.children
        theirs = other.children  # decoding has reused our objects where it found equal ones
        keys = {key for key in ours.keys() | theirs.keys() if ours.get(key) is not theirs.get(key)}
        self._before = {key: self._mark(root, key) for key in keys}

    def changed(self, root: MapStore) -> list[str]:
        """Return the keys whose values differ after the join, and then the new ones."""
        before = self._before
        changed = [key for key, mark in before.items() if mark is not None and mark != self._mark(root, key)]
        new = [key for key, mark in before.items() if mark is None and root.shown(key) is not None]
        keys = sorted_keys(changed) + sorted_keys(new)
        return list(dict.fromkeys(key.removeprefix(TABLE_MARKS) for key in keys if key != DEFAULT_MARKS))

    def _mark(self, root: MapStore, key: str) -> Any:
        store = root.shown(key)
        return None if store is None else (store.kind, store.mark(self._names))
