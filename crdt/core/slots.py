"""Objects by place and type: what maps and lists have in common."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from operator import methodcaller
from typing import Any, TypeAlias

import msgspec

from crdt.core.actors import ActorTable
from crdt.core.causal import STORES, Clock, Store, Thaw
from crdt.core.clock import Dot
from crdt.core.errors import InvalidBytes, UnknownOperation

Slot: TypeAlias = "Store | dict[str, Store]"  # mostly one object; by kind after a clash of types


class Slots(msgspec.Struct, gc=False, eq=False):
    """Objects at places of any kind, each there while anything of it is left.

    Join   place by place and type by type. Two that make the same object at one place make one.
    Clash  objects of different types at one place are all kept; the one whose type name sorts first is shown, and a
           default last.
    Cost   O(1) a place. No object refers to what holds it, so the garbage collector passes this by.
    """

    names: ActorTable = None  # type: ignore[assignment]  # until it is put in its place
    children: dict[Any, Slot] = msgspec.field(default_factory=dict)

    def at(self, key: Any) -> list[Store]:
        """All objects at ``key``, by name of type."""
        slot = self.children.get(key)
        if slot is None:
            return []
        if type(slot) is dict:
            return [slot[kind] for kind in sorted(slot)]
        return [slot]  # type: ignore[list-item]

    def child(self, key: Any, store: type[Store]) -> Any:
        """The object of that type at ``key``, or ``None``."""
        slot = self.children.get(key)
        if slot.__class__ is store:
            return slot
        return slot.get(store.kind) if type(slot) is dict else None

    def open(self, key: Any, store: type[Store]) -> Any:
        """The object of that type at ``key``, made at need."""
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
        """A new object, at no place yet."""
        made: Any = store()
        if store.is_ordered:
            made.names = self.names
        return made

    def prune(self, key: Any) -> None:
        """Forget the objects at ``key`` of which nothing is left."""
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
        """Live objects at ``key``, the one that is shown first."""
        live = [store for store in self.at(key) if store.is_live()]
        return sorted(live, key=methodcaller("is_default")) if len(live) > 1 else live

    def shown(self, key: Any) -> Store | None:
        """The object that is shown at ``key``."""
        slot = self.children.get(key)
        if type(slot) is dict:
            return next(iter(self.live(key)), None)
        return slot if slot is not None and slot.is_live() else None  # type: ignore[union-attr, return-value]

    def stores(self) -> Iterator[Store]:
        """All of them."""
        for slot in self.children.values():
            if type(slot) is dict:
                yield from slot.values()
            else:
                yield slot  # type: ignore[misc]

    def notable_keys(self) -> Iterable[Any]:
        """The places that a search for garbage, conflicts or bounded counters has to look at."""
        return self.children

    def dots(self) -> Iterator[Dot]:
        """All their dots."""
        for store in self.stores():
            yield from store.dots()

    def mentions(self) -> Iterator[int]:
        """Actors they name beyond those of their dots."""
        for store in self.stores():
            if type(store).mentions is not Store.mentions:  # most name nobody
                yield from store.mentions()

    def join(self, other: Slots, mine: Clock, theirs: Clock) -> None:
        """Become the least upper bound with ``other``, which is not used afterwards."""
        ours, gone = self.children, list[Any]()
        news = [key for key in other.children if key not in ours]
        for key, slot in ours.items():
            twin = other.children.get(key)
            if slot is twin:  # it was found to be the same when it was read
                continue
            if type(slot) is type(twin) and type(slot) is not dict:  # mostly: one object, of the same type
                slot.join(twin, mine, theirs)  # type: ignore[union-attr]
                if slot.is_bottom():  # type: ignore[union-attr]
                    gone.append(key)
            else:
                news.append(key)
        for key in gone:
            del ours[key]
        for key in news:
            self._join_at(key, other, mine, theirs)

    def _join_at(self, key: Any, other: Slots, mine: Clock, theirs: Clock) -> None:
        for store in self.at(key):
            twin = other.child(key, type(store))
            store.join(type(store)() if twin is None else twin, mine, theirs)
        for store in other.at(key):
            if self.child(key, type(store)) is None:
                self.open(key, type(store)).join(store, mine, theirs)
        self.prune(key)

    def enter(self, key: Any, kind: str, plain: bytes, names: Thaw, depth: int) -> None:
        """Put in one object of a snapshot. Raises ``InvalidBytes`` or ``UnknownOperation``."""
        store = STORES.get(kind)
        if store is None:
            raise UnknownOperation("", 0, kind)
        if self.child(key, store) is not None:
            raise InvalidBytes("one object twice")
        child, above = self.open(key, store), names.existing
        if above is not None:
            names.existing = above.child(key, store)
        child.thaw(plain, names, depth - 1)
        names.existing = above
        if child.is_bottom():
            raise InvalidBytes("an object with nothing in it")

    def copy(self) -> Any:
        """Equal objects at the same places, that share nothing which may change."""
        return type(self)(self.names, {key: copy_slot(slot) for key, slot in self.children.items()})


def stores_in(slot: Slot | None) -> Iterable[Store]:
    """The objects of a slot, by name of type."""
    if type(slot) is dict:
        return [slot[kind] for kind in sorted(slot)]
    return () if slot is None else (slot,)  # type: ignore[return-value]


def copy_slot(slot: Slot) -> Slot:
    """An equal slot that shares nothing which may change."""
    if type(slot) is dict:
        return {kind: store.copy() for kind, store in slot.items()}
    return slot.copy()
