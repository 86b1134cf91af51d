"""Encodes the objects under one key of a large map as an entry of a block, and checks the entries of peers."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, compress, islice
from typing import Any

import msgspec

from gossamer.crdt.core.actors import ActorTable, check_actor
from gossamer.crdt.core.blocks import (
    FORMAT,
    LIVE,
    NOTABLE,
    OF_VALUE,
    Block,
    BlockEntry,
    checked_contents,
    flag_of_value,
    flags_of_values,
    position_of,
)
from gossamer.crdt.core.causal import Ranks, Store
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK
from gossamer.crdt.core.errors import InvalidBytes, InvalidValue
from gossamer.crdt.core.paged import Layer, Pager
from gossamer.crdt.core.path import SHORT_KEY
from gossamer.crdt.core.rows import (
    RowField,
    actors_in,
    are_usual,
    as_row,
    check_canonical,
    is_row,
    register_body,
    row_of,
)
from gossamer.crdt.core.slots import Slot, Slots, copy_slot, stores_in
from gossamer.crdt.core.value import check_key
from gossamer.crdt.sequence.nested import ListStore
from gossamer.crdt.types.bounded import BoundedStore
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore

ENCODED_TOGETHER = 256  # entries; few enough that other threads soon get their turn

_encode = msgspec.msgpack.Encoder().encode


class EntryEncoder:
    """Encodes the objects of one document. It changes none of them, so other threads may read them meanwhile."""

    def __init__(self, names: ActorTable) -> None:
        self._names = names

    def encode_all(self, layer: Layer, keys: Iterable[str]) -> Iterator[tuple[bytes, str, int, bytes]]:
        """Like ``encode`` for these keys of ``layer``."""
        unread = iter(keys)
        parts = iter(lambda: [*islice(unread, ENCODED_TOGETHER)], [])
        return chain.from_iterable(self._encode_part(layer, part) for part in parts)

    def _encode_part(self, layer: Layer, keys: list[str]) -> Iterable[tuple[bytes, str, int, bytes]]:
        slots: list[Any] = [*map(layer.__getitem__, keys)]
        if {*map(type, slots)} == {bytes}:  # as after a load
            flags = [LIVE | flag for flag in flags_of_values(slots)]
            return zip(map(position_of, keys), keys, flags, slots, strict=True)
        # With random ids, a few objects among many rows are the usual case.
        of_bodies = iter(flags_of_values([slot for slot in slots if type(slot) is bytes]))
        return (
            (position_of(key), key, LIVE | next(of_bodies), slot) if type(slot) is bytes else self.encode(key, slot)
            for key, slot in zip(keys, slots, strict=True)
        )

    def encode(self, key: str, slot: Slot | None) -> BlockEntry:
        if slot is None:
            return BlockEntry(position_of(key), key)
        body = self._of_registers(slot)
        if body is not None:
            return BlockEntry(position_of(key), key, _flags_of(body), body)
        stores = list(stores_in(copy_slot(slot)))  # a sequence renumbers its elements when it is frozen
        names = Ranks(self._names, self._actors_in(stores))
        objects = [(store.kind, store.freeze(names, live=False)) for store in stores]
        flags = LIVE if any(store.is_live() for store in stores) else 0
        if self._is_notable(stores):
            flags |= NOTABLE
        return BlockEntry(position_of(key), key, flags, as_row(_encode((names.names, objects))))

    def _of_registers(self, slot: Slot) -> bytes | None:
        """Encode a register with one write, or a row of such registers. Returns None for all else.

        The bytes are those of the general way, which takes four times as long.
        """
        if type(slot) is RegisterStore and slot.last is not None and not slot.more:
            dot, stamp, raw = slot.last
            return register_body(self._names.names[dot & INDEX_MASK], dot >> INDEX_BITS, stamp, raw)
        if type(slot) is not MapStore:
            return None
        fields = []
        for name, register in slot.children.items():
            if type(register) is not RegisterStore or register.last is None or register.more:
                return None
            fields.append((name, *register.last))
        names = Ranks(self._names, [*{dot & INDEX_MASK for _, dot, _, _ in fields}])
        ranks = names.ranks
        ranked = [RowField(name, ranks[dot & INDEX_MASK], dot >> INDEX_BITS, at, raw) for name, dot, at, raw in fields]
        return row_of(names.names, ranked)

    def _actors_in(self, stores: Iterable[Store]) -> list[int]:
        """Return the actors that the objects name. A trial call of ``freeze`` finds them even in a custom type."""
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
        if store.removed_count() or isinstance(store, BoundedStore):
            return True
        return bool(store.others(self._names) or [*store.mentions()])


def _has_conflict(stores: list[Store], names: ActorTable) -> bool:
    """Whether the objects under one key, or any inside them, conflict. Every format marks such an entry as notable."""
    if len(stores) != 1:
        return bool(stores)
    (store,) = stores
    holder = store.objects if isinstance(store, ListStore) else store
    if isinstance(holder, Slots):
        return any(_has_conflict(holder.at(step), names) for step in holder.children)
    return bool(store.others(names))


def _flags_of(body: bytes) -> int:
    """The flags of a row, of a new record, or of a register with one write."""
    return LIVE | flag_of_value(body)


def _have_their_values(flags: bytes, bodies: list[bytes]) -> bool:
    """Whether the flags ``OF_VALUE`` are true. One that is missing only costs a reader time."""
    claims = [flag & OF_VALUE for flag in flags]
    return [*map(flag_of_value, compress(bodies, claims))] == [*filter(None, claims)]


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

    def check_block(self, block: Block, raw: bytes, depth: int) -> None:
        """Raise ``InvalidBytes`` or ``UnknownOperation`` unless a map with ``depth`` levels left may have it."""
        keys, flags, bodies = checked_contents(block, raw)
        if block.format != FORMAT and any(map(is_row, bodies)):
            raise InvalidBytes("malformed block: a block of format 5 must not contain rows")
        if block.format == FORMAT and not _have_their_values(flags, bodies):
            raise InvalidBytes("malformed block: entry has invalid flags")
        if block.live == block.count and max(map(len, keys)) <= SHORT_KEY and are_usual(bodies, self._clock):
            return
        for entry in map(BlockEntry, map(position_of, keys), keys, flags, bodies):
            self._check(entry, depth)

    def _check(self, entry: BlockEntry, depth: int) -> None:
        try:
            check_key(entry.key)
            actors = list(actors_in(entry.body))
            if len(actors) > 1 and actors != sorted(set(actors)):
                raise InvalidBytes("malformed block: entry's actors are out of order")
            strangers = [check_actor(actor) for actor in actors if actor not in self._clock]
            stores = list(stores_in(self._pager.decode(entry.body, depth, self._count)))
            check_canonical(entry.body)
        except (msgspec.MsgspecError, InvalidValue, RecursionError, ValueError, OverflowError) as error:
            raise InvalidBytes(f"malformed entry: {error}") from None
        # An entry may name an actor that has never written, such as the receiver of a transfer. Writing a snapshot
        # needs a rank for that actor, and finds it only through ``mentions`` of the notable entries.
        if strangers:
            mentioned = {self._pager.names.names[index] for store in stores for index in store.mentions()}
            if not entry.flags & NOTABLE or not mentioned.issuperset(strangers):
                raise InvalidBytes("malformed block: entry refers to an actor that the snapshot does not list")
        if bool(entry.flags & LIVE) != any(store.is_live() for store in stores):
            raise InvalidBytes("malformed block: entry has invalid flags")
        if not entry.flags & NOTABLE and _has_conflict(stores, self._pager.names):
            raise InvalidBytes("malformed block: entry has invalid flags")

    def _count(self, actor: str) -> int:
        return self._clock.get(actor, 0)
