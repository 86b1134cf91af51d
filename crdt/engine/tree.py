"""Finds the objects of a document by path.

No operation creates an object in a map. The first write to a path creates all on its way, and an object is discarded
when it is empty. So two replicas that write to the same path concurrently write to the same object.

A local write is checked against the types on its path (``target``). A remote one is not: its author could not know of a
concurrent object of another type, so both are kept.
"""

from collections.abc import Callable
from functools import reduce
from itertools import pairwise
from typing import Any, Final

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import Store
from gossamer.crdt.core.errors import ObjectRemoved, TypeClash
from gossamer.crdt.core.path import Name, Path, Step, as_keys, below
from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.retirement import Root
from gossamer.crdt.sequence.nested import ListStore
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.placeholders import stands_for


class Tree:
    """The lowest layer of a ``Document``: its objects, nested in maps and lists.

    Internal: ``actors``, ``on_access``, ``shown_path``, ``value_at``, ``find``, ``target``, ``expand``,
    ``carry_parts``, ``excess``, ``has_emptied``, ``holders``, ``settle``.
    """

    def __init__(self) -> None:
        self.actors: Final = ActorTable()
        self._root = Root(self.actors)
        # Runs before a call reads or changes a value, so that it can end a transaction that is not the caller's.
        self.on_access: Callable[[], None] | None = None

    def shown_path(self, path: tuple[Step, ...]) -> tuple[str | int, ...]:
        """Return ``path`` with the current index in place of each list element's name."""
        shown: list[str | int] = []
        for at, step in enumerate(path):
            if type(step) is str:
                shown.append(step)
            else:
                holder = self.find(path[:at], ListStore)
                shown.append(0 if holder is None else holder.index_of_name(step))
        return tuple(shown)

    def value_at(self, path: tuple[str | int, ...], default: Any) -> Any:
        """Return the plain value at a path of keys and indices, or ``default``. Other keys of a map are not read."""
        if self.on_access is not None:
            self.on_access()
        store: Store | None = self._root
        while path and isinstance(store, MapStore) and isinstance(path[0], str):
            store = store.shown(path[0])
            path = path[1:]
        if store is None:
            return default
        value = store.value(self.actors)
        for step in path:
            has_key = isinstance(value, dict) and step in value
            has_index = isinstance(value, list) and isinstance(step, int) and -len(value) <= step < len(value)
            if not (has_key or has_index):
                return default
            value = value[step]
        return value

    def find(self, path: tuple[Step, ...], store: type[Store]) -> Any:
        """Return the object of this type at ``path``, visible or not, or None."""
        if self.on_access is not None:
            self.on_access()
        return self._root.child(path[0], store) if len(path) == 1 else find(self._root, path, store)

    def target(self, path: Path | tuple[Step, ...], store: type[Store], expands: bool = True) -> Any:
        """Like ``find``, but check that the object may be written.

        Raises ``TypeClash`` if an object of another type is visible on the path, and ``ObjectRemoved`` if a list
        element on it was removed. A default of a suitable value is not a clash. With ``expands`` it becomes the object.
        """
        if self.on_access is not None:
            self.on_access()
        parent: Any = self._root
        if type(path) is str:
            slot = parent.children.get(path)
        else:
            for key in path[:-1]:
                parent = parent.children.get(key)
                if parent.__class__ is not MapStore:
                    return self._target(path, store, expands)  # type: ignore[arg-type]
            slot = parent.children.get(path[-1]) if path else parent
        if slot is None or slot.__class__ is store:
            return slot
        return self._target(as_keys(path), store, expands)  # type: ignore[arg-type]

    def _target(self, path: tuple[Step, ...], store: type[Store], expands: bool) -> Any:
        """The general case of ``target``, in which the path is not just existing maps."""
        node: Any = self._root
        for depth, step in enumerate(path, 1):
            wanted = store if depth == len(path) else holder_of(path[depth])
            if step.__class__ is tuple:
                if node is None or node.content_of(step) is None:
                    raise ObjectRemoved(self.shown_path(path[:depth]))
                live = node.kinds(step)
                if wanted.kind not in live:
                    raise TypeClash(self.shown_path(path[:depth]), wanted.kind, live or ["value"])
                node = node.child(step, wanted)
                continue
            slot = None if node is None else node.children.get(step)
            if slot is not None and slot.__class__ is not wanted:
                live = [other.kind for other in node.live(step)]
                if live and wanted.kind not in live and not self.has_emptied(path[:depth], wanted):
                    shown = node.shown(step)
                    if not stands_for(shown, wanted.kind, path[:depth], self.actors):
                        raise TypeClash(self.shown_path(path[:depth]), wanted.kind, live)
                    if expands:
                        place = reduce(below, path[1:depth], path[:1])  # a slice would no longer be a ``Route``
                        self.expand(place, wanted.kind, shown.value(self.actors))
                        return self._target(path, store, expands)
                slot = node.child(step, wanted)
            node = slot
        return node

    def expand(self, path: tuple[Step, ...], kind: str, value: Value) -> None:
        """Replace what is at ``path`` with an object of that kind which shows ``value``."""
        raise NotImplementedError

    def carry_parts(self, copy: Any, duplicate: Name, original: Name, is_responsible: bool) -> bool:
        """Move what a table has edited in a duplicate item to its original. See ``tables.item_copies``."""
        raise NotImplementedError

    def excess(self, path: tuple[Step, ...]) -> int:
        """Return by how much the counter at ``path`` is too high, since several replicas have expanded its default."""
        raise NotImplementedError

    def has_emptied(self, path: tuple[Step, ...], store: type[Store]) -> bool:
        """See ``Owner.has_emptied``. The writer implements it, since it has the transaction."""
        raise NotImplementedError

    def holders(self, steps: tuple[Step, ...]) -> list[Any]:
        """Return the container of each step, from the root down. Missing ones are created."""
        holders: list[Any] = [self._root]
        for step, following in pairwise(steps):
            holders.append(holders[-1].open(step, holder_of(following)))
        return holders

    def settle(self, steps: tuple[Step, ...], prune: bool) -> None:
        """Update the containers on a path after a write or an undo. With ``prune``, they discard empty objects."""
        holders: list[Any] = [self._root]
        for step, following in pairwise(steps):
            holder = holders[-1].child(step, holder_of(following))
            if holder is None:
                break
            holders.append(holder)
        # From the bottom up, since a container may become empty by losing its last child.
        for depth in reversed(range(len(holders))):
            holders[depth].settle(steps[depth], prune)

    def _find_or_create(self, path: Path, store: type[Store] | None) -> Any:
        """Return the object at a path of keys, created if necessary. Without a type, return the map that holds it."""
        parent: MapStore = self._root
        key: Any
        if type(path) is str:
            key = path
        else:
            key = path[-1]
            top_key = path[0]
            top = parent.children.get(top_key)
            parent = top if top.__class__ is MapStore else parent.open(top_key, MapStore)
            if len(path) > 2:
                for inner_key in path[1:-1]:
                    parent = parent.open(inner_key, MapStore)
        if store is None:
            return parent
        slot = parent.children.get(key)
        return slot if slot.__class__ is store else parent.open(key, store)


def find(node: Any, path: tuple[Step, ...], store: type[Store]) -> Any:
    """Return the object of this type at ``path`` below ``node``, visible or not, or None."""
    for step, following in pairwise(path):
        node = node.child(step, MapStore if following.__class__ is str else ListStore)
        if node is None:
            return None
    return node.child(path[-1], store) if path else node


def holder_of(step: Step) -> type[MapStore | ListStore]:
    """Return the type of container in which ``step`` is looked up."""
    return MapStore if step.__class__ is str else ListStore
