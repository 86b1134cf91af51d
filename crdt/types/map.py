"""Map: nested objects under keys, and the removal of whole subtrees."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated, Any, Literal, TypeAlias

import msgspec

from crdt.core.actors import ActorTable
from crdt.core.array_parts import PORTION, array_header, fields, runs
from crdt.core.causal import Clock, Needs, Op, Owner, Ranks, Seen, Store, Thaw, enter_operation, register, resolve
from crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from crdt.core.errors import InvalidBytes, InvalidValue
from crdt.core.hlc import HLC_MAX
from crdt.core.paged import Paged, in_steps
from crdt.core.path import SHORT_KEY, Step, as_wire, check_path
from crdt.core.removal import Totals, TotalsPlain, check_totals, latest, read_totals, write_totals
from crdt.core.slots import Slot, Slots
from crdt.core.value import Value, check_every_packed, check_key, check_packed, sorted_keys, unpack
from crdt.types.register import RegisterStore, Written

Entries: TypeAlias = list[tuple[str, str, msgspec.Raw]]  # key, type, encoded content
LARGE_BYTES = 1 << 20  # of an encoded map; it is read in portions, since one call keeps all other threads waiting
COLUMNS_MIN = 16  # registers from which on it pays to check them together


class Delete(Op, tag=10):
    """Remove what was seen under a key: everything up to one dot an actor, and of counters the totals seen."""

    seen: tuple[int, ...]
    totals: TotalsPlain

    def perform(self, store: MapStore, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        """Here ``store`` is the map that holds the key."""
        key = self.path if type(self.path) is str else self.path[-1]
        totals = read_totals(self.totals, dot, refs, store.names)
        for each in store.at(key):
            each.reset(dot, resolve(self.seen, refs), totals, ())
        return True

    def check(self, needs: Needs) -> None:
        check_path(self.path, needs)
        if type(self.path) is tuple and type(self.path[-1]) is not str:
            raise InvalidBytes("a delete of no key")
        needs.seen(self.seen)
        check_totals(self.totals, needs)


enter_operation(Delete)


def delete(doc: Owner, path: tuple[Step, ...]) -> None:
    """Remove what shows at ``path``, which ends with a key."""
    parent = doc.find(path[:-1], MapStore)
    if parent is None or parent.shown(path[-1]) is None:
        return
    stores = parent.at(path[-1])
    seen = doc.seen(latest(stores))
    doc.write(Delete(as_wire(path), seen, write_totals([((), each) for each in stores], doc)))


def empty(doc: Owner, path: tuple[Step, ...], store: type[Store]) -> bool:
    """Take out all of the object at ``path`` by one operation. ``False`` where that would do something else: it is an
    element of a list, which would go too, or something of another type is there."""
    holder = doc.find(path[:-1], MapStore) if type(path[-1]) is str else None
    if holder is None or [type(each) for each in holder.at(path[-1])] != [store]:
        return False
    delete(doc, path)
    return True


@register()
class MapStore(Slots, Store):
    """Objects under keys. A map has no dots of its own: it is there while something live is under it.

    Law    add-wins with reset-remove: removing a key removes what was seen below it, so a concurrent update survives,
           with nothing but what it wrote. Two nodes that make the same child make one child.
    Cost   O(1) a key on the way; removal, join and value O(subtree).
    Source Almeida, Shoker, Baquero 2018 (ORMap); riak_dt_map for keys of (name, type).

    The ``children`` of a large map in a space are ``Paged``, which acts as a dict.
    """

    kind = "map"
    is_ordered = True

    def settle(self, key: str, forget: bool) -> None:
        """Something under ``key`` was changed; ``forget`` it if nothing of it is left."""
        if forget:
            self.prune(key)

    @property
    def paged(self) -> Paged | None:
        """The children, if they are stored in blocks."""
        children: object = self.children
        return children if type(children) is Paged else None

    def live_keys(self) -> list[str]:
        """Keys with something live under them, in canonical order."""
        if (paged := self.paged) is not None:
            return list(paged.live_keys())
        return sorted_keys(key for key in self.children if self.shown(key) is not None)

    def keys_in_order(self) -> Iterator[str]:
        """All keys, live or not, in the order of Python's strings. The map may change between two of them."""
        return in_steps(list(self.children)) if (paged := self.paged) is None else paged.keys_in_order()

    def notable_keys(self) -> Iterable[str]:
        return self.children if (paged := self.paged) is None else paged.notable_keys()

    def _notable_stores(self) -> Iterator[Store]:
        if self.paged is None:
            return self.stores()
        return (store for key in self.notable_keys() for store in self.at(key))

    def is_live(self) -> bool:
        children: Any = self.children
        if children.__class__ is Paged:
            return bool(children.has_live_key())
        return any(self.shown(key) is not None for key in reversed(children))  # old keys are deleted first

    def is_bottom(self) -> bool:
        return not self.children

    def value(self, names: ActorTable) -> Value:
        if (paged := self.paged) is not None:
            return {key: self._paged_value(paged, key, names) for key in paged.live_keys()}
        plain = {}
        for key in sorted_keys(self.children):
            store = self.shown(key)
            if store is not None:
                plain[key] = store.value(names)
        return plain

    def _paged_value(self, paged: Paged, key: str, names: ActorTable) -> Value:
        body = paged.encoded(key)
        if body is not None and (write := single_write(body)) is not None:
            return unpack(write.value)
        if body is not None and (fields := flat_fields(body)) is not None:
            return {field.key: unpack(field.writes[0].value) for field in fields}
        return self.live(key)[0].value(names)

    def size(self) -> int:
        return len(self.children)

    def mark(self, names: ActorTable) -> Any:
        marks: dict[str, Any] = {}
        for key, slot in self.children.items():
            if type(slot) is RegisterStore and slot.last is not None and not slot.more:  # mostly
                marks[key] = slot.last[2]
            elif (store := self.shown(key)) is not None:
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
        if (paged := self.paged) is not None:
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
        ranks, register = names.ranks, RegisterStore.kind
        for key in sorted_keys(self.children):
            slot = self.children[key]
            if type(slot) is RegisterStore and slot.last is not None and not slot.more:  # mostly
                dot, stamp, raw = slot.last
                plain.append((key, register, ((ranks[dot & INDEX_MASK], dot >> INDEX_BITS, stamp, raw),)))
                continue
            for store in self.at(key) if type(slot) is dict else (slot,):
                if not live or store.is_live():  # type: ignore[union-attr]
                    plain.append((key, store.kind, store.freeze(names, live=live)))  # type: ignore[union-attr]
        return plain

    def thaw(self, plain: bytes | Entries, names: Thaw, depth: int) -> None:
        if depth <= 0:
            raise InvalidBytes("objects nested too deep")
        if isinstance(plain, list):
            for key, kind, payload in plain:
                self._enter_checked(key, kind, payload, names, depth)
            return
        here = {} if names.existing is None else names.existing.children
        if len(plain) <= LARGE_BYTES:
            self._enter_part(plain, names, here, depth)
            return
        for count, run in runs(plain, PORTION):
            if count > 1 or len(run) <= LARGE_BYTES:
                self._enter_part(array_header(count) + run, names, here, depth)
            else:  # one large object, which is not copied
                key, kind, payload = fields(run, 3)
                self._enter_checked(_text_decode(key), _text_decode(kind), payload, names, depth)

    def _enter_part(self, part: bytes, names: Thaw, here: dict[Any, Slot], depth: int) -> None:
        if not self._enter_registers(part, names, here):
            for key, kind, payload in _entries_decode(part):
                self._enter_checked(key, kind, payload, names, depth)

    def _enter_checked(self, key: str, kind: str, payload: bytes, names: Thaw, depth: int) -> None:
        """``enter`` for a key that nobody has looked at."""
        _require_key(key)
        self.enter(key, kind, payload, names, depth)

    def _enter_registers(self, part: bytes, names: Thaw, here: dict[Any, Slot]) -> bool:
        """Put in a part that has nothing but registers, each written once. Those that are the same ``here`` are taken
        from there, and not checked again. False, and nothing done, if it is not so."""
        try:
            entries = _registers_decode(part)
        except msgspec.MsgspecError:
            return False
        if len(entries) < COLUMNS_MIN and not here and not self.children:
            return self._enter_few(entries, names)
        keys, writes = [entry.key for entry in entries], [entry.writes[0] for entry in entries]
        dots = names.each([each.rank for each in writes], [each.seq for each in writes])
        found = written = dict(
            zip(keys, zip(dots, [w.stamp for w in writes], [w.value for w in writes], strict=True), strict=True)
        )
        if len(found) < len(entries) or not found.keys().isdisjoint(self.children.keys()):
            return False  # two objects at one place
        if here:
            found = {key: each for key, each in written.items() if not _is_here(here.get(key), each)}
        if found:
            if max(map(len, found)) > SHORT_KEY:
                for key in found:
                    _require_key(key)
            check_every_packed([each[2] for each in found.values()])
        made = dict(zip(found, map(RegisterStore, found.values()), strict=True))
        self.children.update(made if found is written else {key: made.get(key) or here[key] for key in written})
        return True

    def _enter_few(self, entries: list[_Entry], names: Thaw) -> bool:
        """The same one by one, into an empty map."""
        made: dict[Any, Slot] = {}
        for entry in entries:
            (write,) = entry.writes
            if len(entry.key) > SHORT_KEY:
                _require_key(entry.key)
            check_packed(write.value)
            made[entry.key] = RegisterStore((names.dot(write.rank, write.seq), write.stamp, write.value))
        if len(made) == len(entries):  # else two objects at one place
            self.children = made
        return self.children is made


def _require_key(key: str) -> None:
    """Raise ``InvalidBytes`` unless a map may have it."""
    try:
        check_key(key)
    except InvalidValue as wrong:
        raise InvalidBytes(str(wrong)) from None


def _is_here(slot: Slot | None, written: Written) -> bool:
    """Whether a register has that write, and no other."""
    return type(slot) is RegisterStore and slot.last == written and not slot.more


class _Write(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    rank: int
    seq: int
    stamp: Annotated[int, msgspec.Meta(ge=0, le=HLC_MAX)]
    value: bytes


class _Entry(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """A register that has one write."""

    key: str
    kind: Literal["register"]
    writes: tuple[_Write]


_text_decode = msgspec.msgpack.Decoder(str).decode
_entries_decode = msgspec.msgpack.Decoder(Entries).decode
_registers_decode = msgspec.msgpack.Decoder(list[_Entry]).decode
_register_body_decode = msgspec.msgpack.Decoder(
    tuple[msgspec.Raw, tuple[tuple[Literal["register"], tuple[_Write]]]]
).decode
_flat_body_decode = msgspec.msgpack.Decoder(tuple[msgspec.Raw, tuple[tuple[Literal["map"], list[_Entry]]]]).decode


def single_write(body: bytes) -> _Write | None:
    """The write in the entry of a block, if that is a register with only one. No object is made of it."""
    try:
        _, ((_, (write,)),) = _register_body_decode(body)
    except msgspec.ValidationError:
        return None
    return write


def flat_fields(body: bytes) -> list[_Entry] | None:
    """Likewise the fields of an entry that is a map of such registers."""
    try:
        _, ((_, fields),) = _flat_body_decode(body)
    except msgspec.ValidationError:
        return None
    return fields
