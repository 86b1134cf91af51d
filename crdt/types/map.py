"""The state of a map, which nests objects under keys, and the deletion of a key with everything below it.

A map has no operation that sets a key: writing to a path creates the maps on the way. Its handle is in ``objects``.
Most entries are registers with a single write, so encoding and decoding have quick paths for those.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Literal, TypeAlias

import msgspec

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.array_parts import PORTION, array_header, fields, runs
from gossamer.crdt.core.causal import (
    Clock,
    Needs,
    Op,
    Owner,
    Ranks,
    Seen,
    Store,
    Thaw,
    enter_operation,
    is_seen,
    register,
    resolve,
)
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.errors import InvalidBytes, InvalidValue
from gossamer.crdt.core.paged import Paged, in_steps, is_null_slot
from gossamer.crdt.core.path import SHORT_KEY, Step, as_wire, check_path
from gossamer.crdt.core.removal import Totals, TotalsPlain, check_totals, latest, read_totals, write_totals
from gossamer.crdt.core.rows import Row, SingleWrite, latest_writes, row_values, single_write
from gossamer.crdt.core.slots import Slot, Slots
from gossamer.crdt.core.value import Value, check_every_packed, check_key, check_packed, sorted_keys, unpack
from gossamer.crdt.types.register import RegisterStore, Written

Entries: TypeAlias = list[tuple[str, str, msgspec.Raw]]  # key, type, encoded content
LARGE_BYTES = 1 << 20  # a larger map is decoded in portions, since one call of the decoder blocks all other threads
COLUMNS_MIN = 16  # with this many registers, checking them in bulk is quicker than one by one


class Delete(Op, tag=10):
    """Remove everything below a key that the author had seen."""

    seen: tuple[int, ...]  # the latest dot of each other actor in the subtree
    totals: TotalsPlain  # the rows of the counters in it

    def perform(self, store: MapStore, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        """Here ``store`` is the map that holds the key."""
        key = self.path if type(self.path) is str else self.path[-1]
        seen = resolve(self.seen, refs)
        paged = store.paged
        if paged is not None and type(key) is str:
            if _has_seen_all(paged.encoded(key), store.names, dot, seen):
                paged.replace_encoded(key, None)
                return True
            paged.pin(key)
        totals = read_totals(self.totals, dot, refs, store.names)
        for child in store.at(key):
            child.reset(dot, seen, totals, ())
        return True

    def check(self, needs: Needs) -> None:
        check_path(self.path, needs)
        if type(self.path) is tuple and type(self.path[-1]) is not str:
            raise InvalidBytes("malformed CRDT data: delete operation has no key")
        needs.seen(self.seen)
        check_totals(self.totals, needs)


enter_operation(Delete)


def _has_seen_all(body: bytes | None, names: ActorTable, by: Dot, seen: Seen) -> bool:
    """Whether an encoded entry has only registers, and the author of the delete ``by`` had seen all their writes."""
    seqs = latest_writes(body)
    for actor, seq in seqs.items():
        index = names.find(actor)
        if index is None or not is_seen(seq << INDEX_BITS | index, by, seen):
            return False
    return bool(seqs)


def delete(doc: Owner, path: tuple[Step, ...]) -> None:
    """Delete the last key of ``path``, if it has a visible value."""
    parent = doc.find(path[:-1], MapStore)
    if parent is not None and parent.shown(path[-1]) is not None:
        write_delete(doc, path, parent)


def write_delete(doc: Owner, path: tuple[Step, ...], parent: MapStore) -> None:
    """Delete the last key of ``path``, under which ``parent`` has objects, visible or not."""
    stores = parent.at(path[-1])
    seen = doc.seen(latest(stores))
    totals = write_totals([((), store) for store in stores], doc)
    doc.write(Delete(as_wire(path), seen, totals))


def empty(doc: Owner, path: tuple[Step, ...], store: type[Store]) -> bool:
    """Empty the object at ``path`` with one operation, by deleting its key.

    Returns False and does nothing if that would remove more: the element of a list, or an object of another type.
    """
    parent = doc.find(path[:-1], MapStore) if type(path[-1]) is str else None
    if parent is None or [type(child) for child in parent.at(path[-1])] != [store]:
        return False
    delete(doc, path)
    return True


@register()
class MapStore(Slots, Store):
    """Objects under keys. A map has no dots of its own: it is live while one of its children is.

    Law    add-wins with reset-remove: a deletion removes what its author had seen below the key. A concurrent update
           survives, with only what it wrote. If two replicas create the same key and type, they share one child.
    Cost   O(1) for each key of a path; removal, join and value O(subtree).
    Source Almeida, Shoker, Baquero 2018 (ORMap); riak_dt_map for keys of (name, type).

    The ``children`` of a large map in a space are ``Paged``, which acts as a dict.
    """

    kind = "map"
    is_ordered = True

    def settle(self, key: str, forget: bool) -> None:
        """Finish an operation below ``key``. With ``forget``, discard the objects that it has left empty."""
        if forget:
            self.prune(key)

    @property
    def paged(self) -> Paged | None:
        """The children, if they are stored in blocks."""
        children: object = self.children
        return children if type(children) is Paged else None

    def live_keys(self) -> list[str]:
        """Return the keys that have a visible value, in canonical order."""
        paged = self.paged
        if paged is not None:
            return list(paged.live_keys())
        return sorted_keys(key for key in self.children if self.shown(key) is not None)

    def keys_in_order(self, skips_null: bool = False, only_live: bool = False) -> Iterator[str]:
        """All keys, live or not, in the order of Python's strings. The map may change between two of them.

        ``skips_null`` may leave out registers whose one write is None, and ``only_live`` the keys that show nothing.
        """
        paged = self.paged
        if paged is not None:
            return paged.keys_in_order(skips_null, only_live)
        keys = in_steps([key for key, slot in self.children.items() if not (skips_null and is_null_slot(slot))])
        return (key for key in keys if self.shown(key) is not None) if only_live else keys

    def present(self, keys: Sequence[str]) -> set[str]:
        """Return those of these valid keys that have an object, live or not."""
        paged = self.paged
        return self.children.keys() & keys if paged is None else paged.present(keys)

    def notable_keys(self) -> Iterable[str]:
        paged = self.paged
        return self.children if paged is None else paged.notable_keys()

    def _notable_stores(self) -> Iterator[Store]:
        if self.paged is None:
            return self.stores()
        return (store for key in self.notable_keys() for store in self.at(key))

    def is_live(self) -> bool:
        children: Any = self.children
        if children.__class__ is Paged:
            return bool(children.has_live_key())
        # Programs tend to delete their oldest keys, so a search from the newest finds a live one sooner.
        return any(self.shown(key) is not None for key in reversed(children))

    def is_bottom(self) -> bool:
        return not self.children

    def value(self, names: ActorTable) -> Value:
        paged = self.paged
        if paged is not None:
            return {key: self._paged_value(paged, key, names) for key in paged.live_keys()}
        plain = {}
        for key in sorted_keys(self.children):
            store = self.shown(key)
            if store is not None:
                plain[key] = store.value(names)
        return plain

    def _paged_value(self, paged: Paged, key: str, names: ActorTable) -> Value:
        """Return the value of ``key``. Simple entries are read from their block without building their stores."""
        body = paged.encoded(key)
        (fields,) = row_values([body])
        if fields is not None:
            return {name: fields[name] for name in sorted_keys(fields)}
        write = single_write(body)
        if write is not None:
            return unpack(write.value)
        return self.live(key)[0].value(names)

    def size(self) -> int:
        return len(self.children)

    def mark(self, names: ActorTable) -> Any:
        marks: dict[str, Any] = {}
        for key, slot in self.children.items():
            if type(slot) is RegisterStore and slot.last is not None and not slot.more:  # the usual case
                _, _, raw = slot.last
                marks[key] = raw
                continue
            store = self.shown(key)
            if store is not None:
                mark = store.mark(names)
                marks[key] = mark if type(store) is RegisterStore else (store.kind, mark)
        return marks

    def removed_count(self) -> int:
        return sum(store.removed_count() for store in self._notable_stores())

    def mentions(self) -> Iterator[int]:
        for store in self._notable_stores():
            if type(store).mentions is not Store.mentions:  # most name no actor
                yield from store.mentions()

    def copy(self) -> Any:
        paged = self.paged
        if paged is not None:
            return MapStore(self.names, paged.copy())  # type: ignore[arg-type]
        return super().copy()

    def join(self, other: Slots, mine: Clock, theirs: Clock) -> None:
        if self.paged is not None:  # a space joins such maps by their blocks, and does not come here
            self.children = dict(self.children)
        super().join(other, mine, theirs)

    def inside(self) -> Iterator[tuple[Step, Store]]:
        for key in sorted_keys(self.children):
            for store in self.at(key):
                yield key, store

    def reset(self, by: Dot, seen: Seen, totals: Totals, below: tuple[Step, ...]) -> None:
        paged = self.paged
        for key in list(self.children):
            if paged is not None:
                paged.pin(key)
            for store in self.at(key):
                store.reset(by, seen, totals, (*below, key))
            self.prune(key)

    def freeze(self, names: Ranks, *, live: bool) -> Any:
        plain: list[Any] = []
        ranks = names.ranks
        register = RegisterStore.kind
        for key in sorted_keys(self.children):
            slot = self.children[key]
            if type(slot) is RegisterStore and slot.last is not None and not slot.more:  # the usual case
                dot, stamp, raw = slot.last
                plain.append((key, register, ((ranks[dot & INDEX_MASK], dot >> INDEX_BITS, stamp, raw),)))
                continue
            for store in self.at(key) if type(slot) is dict else (slot,):
                if not live or store.is_live():  # type: ignore[union-attr]
                    plain.append((key, store.kind, store.freeze(names, live=live)))  # type: ignore[union-attr]
        return plain

    def thaw(self, plain: bytes | Entries, names: Thaw, depth: int) -> None:
        if depth <= 0:
            raise InvalidBytes("malformed CRDT data: objects are nested too deeply")
        if isinstance(plain, list):
            for key, kind, payload in plain:
                self._enter_checked(key, kind, payload, names, depth)
            return
        existing = {} if names.existing is None else names.existing.children
        if len(plain) <= LARGE_BYTES:
            self._enter_part(plain, names, existing, depth)
            return
        for count, run in runs(plain, PORTION):
            if count > 1 or len(run) <= LARGE_BYTES:
                self._enter_part(array_header(count) + run, names, existing, depth)
            else:  # one large object, which is not copied
                key, kind, payload = fields(run, 3)
                self._enter_checked(_text_decode(key), _text_decode(kind), payload, names, depth)

    def thaw_row(self, row: Row, names: Thaw, depth: int) -> None:
        """Fill this new map from a row. Raises ``InvalidBytes`` and ``InvalidValue``."""
        for field in row.fields():
            if len(field.name) > SHORT_KEY:
                _require_key(field.name)
            if isinstance(field.packed, bytes):
                self.children[field.name] = RegisterStore((names.dot(field.rank, field.seq), field.stamp, field.packed))
            else:
                kind, content = field.frozen()
                self.enter(field.name, kind, msgspec.msgpack.encode(content), names, depth)

    def _enter_part(self, part: bytes, names: Thaw, existing: dict[Any, Slot], depth: int) -> None:
        """Decode an array of a snapshot's entries, and add them to this map."""
        if not self._enter_registers(part, names, existing):
            for key, kind, payload in _entries_decode(part):
                self._enter_checked(key, kind, payload, names, depth)

    def _enter_checked(self, key: str, kind: str, payload: bytes, names: Thaw, depth: int) -> None:
        _require_key(key)
        self.enter(key, kind, payload, names, depth)

    def _enter_registers(self, part: bytes, names: Thaw, existing: dict[Any, Slot]) -> bool:
        """Decode in bulk a part that has only registers with one write. For any other, return False and do nothing.

        ``existing`` has this document's children at the same path. Equal registers are reused, and not checked again.
        """
        try:
            entries = _registers_decode(part)
        except msgspec.MsgspecError:
            return False
        if len(entries) < COLUMNS_MIN and not existing and not self.children:
            return self._enter_few(entries, names)
        keys = [entry.key for entry in entries]
        writes = [entry.writes[0] for entry in entries]
        dots = names.each([write.rank for write in writes], [write.seq for write in writes])
        stamps = [write.stamp for write in writes]
        values = [write.value for write in writes]
        decoded = dict(zip(keys, zip(dots, stamps, values, strict=True), strict=True))
        if len(decoded) < len(entries) or not decoded.keys().isdisjoint(self.children.keys()):
            return False  # a key has two objects
        new = decoded
        if existing:
            new = {key: written for key, written in decoded.items() if not _has_only(existing.get(key), written)}
        if new:
            if max(map(len, new)) > SHORT_KEY:
                for key in new:
                    _require_key(key)
            check_every_packed([raw for _, _, raw in new.values()])
        created = dict(zip(new, map(RegisterStore, new.values()), strict=True))
        if new is decoded:
            self.children.update(created)
        else:
            self.children.update({key: created.get(key) or existing[key] for key in decoded})
        return True

    def _enter_few(self, entries: list[_FrozenRegister], names: Thaw) -> bool:
        """Like ``_enter_registers``, but one by one, and only into an empty map."""
        made: dict[Any, Slot] = {}
        for entry in entries:
            (write,) = entry.writes
            if len(entry.key) > SHORT_KEY:
                _require_key(entry.key)
            check_packed(write.value)
            made[entry.key] = RegisterStore((names.dot(write.rank, write.seq), write.stamp, write.value))
        if len(made) < len(entries):
            return False  # a key has two objects
        self.children = made
        return True


def _require_key(key: str) -> None:
    """Raise ``InvalidBytes`` unless ``key`` is valid."""
    try:
        check_key(key)
    except InvalidValue as wrong:
        raise InvalidBytes(str(wrong)) from None


def _has_only(slot: Slot | None, written: Written) -> bool:
    """Whether a register has that write, and no other."""
    return type(slot) is RegisterStore and slot.last == written and not slot.more


class _FrozenRegister(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """A register that has one write."""

    key: str
    kind: Literal["register"]
    writes: tuple[SingleWrite]


_text_decode = msgspec.msgpack.Decoder(str).decode
_entries_decode = msgspec.msgpack.Decoder(Entries).decode
_registers_decode = msgspec.msgpack.Decoder(list[_FrozenRegister]).decode
