"""Encodes the objects under one key of a large map as an entry of a block, and checks the entries of peers."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from crdt.core.actors import ActorTable, check_actor
from crdt.core.blocks import LIVE, NOTABLE, BlockEntry, position_of
from crdt.core.causal import Ranks, Store
from crdt.core.clock import INDEX_BITS, INDEX_MASK
from crdt.core.errors import InvalidBytes, InvalidValue
from crdt.core.paged import Pager, decode_body
from crdt.core.slots import Slot, Slots, copy_slot, stores_in
from crdt.core.value import check_key, sorted_keys
from crdt.sequence.nested import ListStore
from crdt.types.bounded import BoundedStore
from crdt.types.map import MapStore
from crdt.types.register import RegisterStore

SHAPES_MAX = 256  # sets of field names whose order is cached; at the limit the cache is cleared

_encode = msgspec.msgpack.Encoder().encode


class EntryEncoder:
    """Encodes the objects of one document. It changes none of them, so other threads may read them meanwhile."""

    def __init__(self, names: ActorTable) -> None:
        self._names = names
        self._sorted_fields: dict[tuple[str, ...], list[str]] = {}

    def encode(self, key: str, slot: Slot | None) -> BlockEntry:
        if slot is None:
            return BlockEntry(position_of(key), key)
        body = self._flat_body(slot)
        if body is not None:
            return BlockEntry(position_of(key), key, LIVE, body)
        stores = list(stores_in(copy_slot(slot)))  # a sequence renumbers its elements when it is frozen
        names = Ranks(self._names, self._actors_in(stores))
        objects = [(store.kind, store.freeze(names, live=False)) for store in stores]
        flags = LIVE if any(store.is_live() for store in stores) else 0
        if self._is_notable(stores):
            flags |= NOTABLE
        return BlockEntry(position_of(key), key, flags, _encode((names.names, objects)))

    def _flat_body(self, slot: Slot) -> bytes | None:
        """Encode a register, or a map of registers that one actor has written. Returns None for all else.

        The bytes are those of the general way, which takes three times as long.
        """
        if type(slot) is RegisterStore:
            if slot.last is None or slot.more:
                return None
            dot, stamp, raw = slot.last
            actor = self._names.names[dot & INDEX_MASK]
            return _encode(((actor,), (("register", ((0, dot >> INDEX_BITS, stamp, raw),)),)))
        if type(slot) is not MapStore:
            return None
        index = -1
        fields: list[object] = []
        for field in self._sorted(tuple(slot.children)):
            register = slot.children[field]
            if type(register) is not RegisterStore or register.last is None or register.more:
                return None
            dot, stamp, raw = register.last
            if dot & INDEX_MASK != index:
                if fields:
                    return None
                index = dot & INDEX_MASK
            fields.append((field, "register", ((0, dot >> INDEX_BITS, stamp, raw),)))
        return _encode(((self._names.names[index],), (("map", fields),))) if fields else None

    def _sorted(self, fields: tuple[str, ...]) -> list[str]:
        ordered = self._sorted_fields.get(fields)
        if ordered is None:
            if len(self._sorted_fields) >= SHAPES_MAX:
                self._sorted_fields.clear()
            ordered = self._sorted_fields[fields] = sorted_keys(fields)
        return ordered

    def _actors_in(self, stores: Iterable[Store]) -> list[int]:
        """Return the actors that the objects name. A trial run of ``freeze`` finds them even in a custom type."""
        names = Ranks(self._names, ())
        names.ranks = _AskedRanks()
        for store in stores:
            store.freeze(names, live=False)
        return list(names.ranks)

    def _is_notable(self, stores: list[Store]) -> bool:
        """Whether a search for garbage, conflicts, bounded counters or mentioned actors must read this entry."""
        if len(stores) > 1:
            return True
        (store,) = stores
        holder = store.objects if isinstance(store, ListStore) else store
        if isinstance(holder, Slots) and any(self._is_notable(holder.at(step)) for step in holder.children):
            return True
        if isinstance(store, MapStore):
            return False
        has_garbage = any(store.garbage()) or store.removed_count() > 0
        return has_garbage or isinstance(store, BoundedStore) or bool(store.others(self._names) or [*store.mentions()])


class _AskedRanks(dict[int, int]):
    """Records which actors are looked up."""

    def __missing__(self, index: int) -> int:
        rank = self[index] = len(self)
        return rank


class EntryChecker:
    """Checks the entries of a snapshot that has this ``clock``."""

    def __init__(self, clock: Mapping[str, int]) -> None:
        self._clock = clock
        self._pager = Pager(ActorTable(), [])

    def check(self, entry: BlockEntry, depth: int) -> None:
        """Raise ``InvalidBytes`` or ``UnknownOperation`` unless a map with ``depth`` levels left may have ``entry``."""
        try:
            check_key(entry.key)
            actors, objects = decode_body(entry.body)
            if not objects or (len(actors) > 1 and actors != sorted(set(actors))):
                raise InvalidBytes("an entry whose actors are in disorder, or that has no object")
            strangers = [check_actor(actor) for actor in actors if actor not in self._clock]
            stores = list(stores_in(self._pager.decode(entry.body, depth, self._count)))
        except (msgspec.MsgspecError, InvalidValue, RecursionError, ValueError, OverflowError) as error:
            raise InvalidBytes(f"bytes that are no entry: {error}") from None
        # An entry may name an actor that has never written, such as the receiver of a transfer. Writing a snapshot
        # needs a rank for that actor, and finds it only through ``mentions`` of the notable entries.
        if strangers:
            mentioned = {self._pager.names.names[index] for store in stores for index in store.mentions()}
            if not entry.flags & NOTABLE or not mentioned.issuperset(strangers):
                raise InvalidBytes("an entry with an actor that the snapshot does not name")
        if bool(entry.flags & LIVE) != any(store.is_live() for store in stores):
            raise InvalidBytes("an entry whose flags are wrong")
        if len(stores) > 1 and not entry.flags & NOTABLE:
            raise InvalidBytes("an entry whose flags are wrong")

    def _count(self, actor: str) -> int:
        return self._clock.get(actor, 0)
