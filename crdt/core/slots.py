"""The container in which maps and lists keep their objects.

Two replicas may concurrently create objects of different types under one key, and dropping either would lose a write.
So the *slot* of a key holds one object of each type, and all replicas choose the same one as the visible one.
"""

from collections.abc import Iterable, Iterator
from operator import methodcaller
from typing import Any

import msgspec

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import STORES, Clock, Store, Thaw
from gossamer.crdt.core.clock import Dot
from gossamer.crdt.core.errors import InvalidBytes, UnknownOperation

type Slot = Store | dict[str, Store]  # one object, or several by ``kind``


class Slots(msgspec.Struct, gc=False, eq=False):
    """Objects by key and type. A key is a string in a map, and the name of an element in a list.

    Join   key by key and type by type.
    Shows  the live object whose type name sorts first, and a default only if there is no other.
    Cost   O(1) for a key. No object refers to its container, so the garbage collector need not track this.
    """

    names: ActorTable = None  # type: ignore[assignment]  # ``create`` of its parent sets it
    children: dict[Any, Slot] = msgspec.field(default_factory=dict)

    def at(self, key: Any) -> list[Store]:
        """Return all objects at ``key``, sorted by the name of their type."""
        slot = self.children.get(key)
        if slot is None:
            return []
        if type(slot) is dict:
            return [slot[kind] for kind in sorted(slot)]
        return [slot]  # type: ignore[list-item]

    def child(self, key: Any, store: type[Store]) -> Any:
        """Return the object of this type at ``key``, or None."""
        slot = self.children.get(key)
        if slot.__class__ is store:
            return slot
        return slot.get(store.kind) if type(slot) is dict else None

    def open(self, key: Any, store: type[Store]) -> Any:
        """Like ``child``, but create the object if necessary."""
        slot = self.children.get(key)
        if slot.__class__ is store:
            return slot
        if slot is None:
            made = self.children[key] = self.create(store)
            return made
        if type(slot) is not dict:
            slot = self.children[key] = {slot.kind: slot}  # type: ignore[union-attr, dict-item]
        if store.kind not in slot:
            slot[store.kind] = self.create(store)
        return slot[store.kind]

    def create(self, store: type[Store]) -> Any:
        """Return an empty object, without adding it."""
        made: Any = store()
        if store.is_ordered:
            made.names = self.names
        return made

    def prune(self, key: Any) -> None:
        """Discard the empty objects at ``key``."""
        slot = self.children.get(key)
        if type(slot) is dict:
            left = {kind: store for kind, store in slot.items() if not store.is_bottom()}
            if len(left) > 1:
                self.children[key] = left
            elif left:
                self.children[key] = next(iter(left.values()))
            else:
                del self.children[key]
        elif slot is not None and slot.is_bottom():  # type: ignore[union-attr]
            del self.children[key]

    def live(self, key: Any) -> list[Store]:
        """Return the objects at ``key`` that have a value, beginning with the visible one."""
        live = [store for store in self.at(key) if store.is_live()]
        return sorted(live, key=methodcaller("is_default")) if len(live) > 1 else live

    def shown(self, key: Any) -> Store | None:
        """Return the visible object at ``key``."""
        slot = self.children.get(key)
        if type(slot) is dict:
            return next(iter(self.live(key)), None)
        return slot if slot is not None and slot.is_live() else None  # type: ignore[union-attr, return-value]

    def stores(self) -> Iterator[Store]:
        for slot in self.children.values():
            if type(slot) is dict:
                yield from slot.values()
            else:
                yield slot  # type: ignore[misc]

    def notable_keys(self) -> Iterable[Any]:
        """Return the keys that a search for garbage, conflicts or bounded counters has to look at."""
        return self.children

    def dots(self) -> Iterator[Dot]:
        for store in self.stores():
            yield from store.dots()

    def mentions(self) -> Iterator[int]:
        """Yield the actors that the objects refer to, besides those of their dots."""
        for store in self.stores():
            if type(store).mentions is not Store.mentions:  # saves the call for most types
                yield from store.mentions()

    def join(self, other: Slots, mine: Clock, theirs: Clock) -> None:
        """Become the least upper bound with ``other``, which is not used afterwards."""
        ours = self.children
        # Keys are added and removed only after the loop over them.
        emptied = []
        unmatched = [key for key in other.children if key not in ours]
        for key, slot in ours.items():
            their_slot = other.children.get(key)
            if slot is their_slot:  # decoding has found them equal, and reused ours
                continue
            if type(slot) is type(their_slot) and type(slot) is not dict:
                slot.join(their_slot, mine, theirs)  # type: ignore[union-attr]
                if slot.is_bottom():  # type: ignore[union-attr]
                    emptied.append(key)
            else:
                unmatched.append(key)
        for key in emptied:
            del ours[key]
        for key in unmatched:
            self._join_at(key, other, mine, theirs)

    def _join_at(self, key: Any, other: Slots, mine: Clock, theirs: Clock) -> None:
        # An object that only one side has is joined with an empty one, since the other side may have removed it.
        for store in self.at(key):
            their_store = other.child(key, type(store))
            if their_store is None:
                their_store = type(store)()
            store.join(their_store, mine, theirs)
        for store in other.at(key):
            if self.child(key, type(store)) is None:
                self.open(key, type(store)).join(store, mine, theirs)
        self.prune(key)

    def enter(self, key: Any, kind: str, plain: bytes, names: Thaw, depth: int) -> None:
        """Decode one object of a snapshot, and add it. Raises ``InvalidBytes`` or ``UnknownOperation``."""
        store = STORES.get(kind)
        if store is None:
            raise UnknownOperation("", 0, kind)
        if self.child(key, store) is not None:
            raise InvalidBytes("malformed snapshot: duplicate object at one key")
        child = self.open(key, store)
        existing_parent = names.existing
        if existing_parent is not None:
            names.existing = existing_parent.child(key, store)
        child.thaw(plain, names, depth - 1)
        names.existing = existing_parent
        if child.is_bottom():
            raise InvalidBytes("malformed snapshot: unexpected empty object")

    def copy(self) -> Any:
        """Return a deep copy."""
        return type(self)(self.names, {key: copy_slot(slot) for key, slot in self.children.items()})


def stores_in(slot: Slot | None) -> Iterable[Store]:
    """Return the objects of a slot, sorted by the name of their type."""
    if type(slot) is dict:
        return [slot[kind] for kind in sorted(slot)]
    return () if slot is None else (slot,)  # type: ignore[return-value]


def copy_slot(slot: Slot) -> Slot:
    """Return a deep copy."""
    if type(slot) is dict:
        return {kind: store.copy() for kind, store in slot.items()}
    return slot.copy()
