"""Registers: one shows the winner among concurrent writes, the other shows all of them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from crdt.core.actors import ActorTable
from crdt.core.causal import (
    Clock,
    Needs,
    Op,
    Owner,
    Ranks,
    Rows,
    Seen,
    Store,
    Thaw,
    is_seen,
    join_dots,
    register,
    resolve,
)
from crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from crdt.core.errors import InvalidBytes
from crdt.core.hlc import DEFAULT_STAMPS, HLC_MAX, WEAK_STAMPS
from crdt.core.path import SHORT_KEY, Path, check_path
from crdt.core.value import Value, check_packed, pack, unpack
from crdt.types.handle import Handle

Written = tuple[Dot, int, bytes]  # dot, HLC, canonical bytes of the value


class Write(Op, tag=4):
    """Show ``value`` instead of the writes that were seen."""

    value: bytes
    seen: tuple[int, ...]

    def perform(self, store: RegisterStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        written = (dot, stamp, self.value)
        last = store.last
        if not store.more and (last is None or (last[0] ^ dot) & INDEX_MASK == 0):
            store.last = written
        else:
            seen = resolve(self.seen, refs)
            store.writes = (*(each for each in store.writes if not is_seen(each[0], dot, seen)), written)

    def check(self, needs: Needs) -> None:
        path = self.path
        if type(path) is str:
            if len(path) > SHORT_KEY:
                check_path(path, needs)
        elif len(path) != 2 or not type(path[0]) is type(path[1]) is str or len(path[0]) + len(path[1]) > SHORT_KEY:
            check_path(path, needs)  # not just an entry of a map
        check_packed(self.value)
        if self.seen:
            needs.seen(self.seen)


class WriteMulti(Write, tag=5):
    """The same for a multi-value register."""


@register(Write)
class RegisterStore(Store, msgspec.Struct, gc=False, eq=False):
    """The writes nobody has seen past. A write removes those it saw, so it beats them whatever their stamps.

    Shows  the greatest (HLC, actor's name in bytes, seq): any total order that all share would do; this one follows
           wall time where clocks are good.
    Join   of the writes, each kept unless the other side saw it and has it no more.
    Cost   O(concurrent writes), mostly one: about 200 B and the value's bytes. It cannot be part of a circle, so the
           garbage collector passes it by: it would stop a program for 0.1 s for every 200,000 of them.
    """

    kind = "register"
    last: Written | None = None  # mostly there is one
    more: tuple[Written, ...] = ()

    @property
    def writes(self) -> tuple[Written, ...]:
        """All of them."""
        return () if self.last is None else (*self.more, self.last)

    @writes.setter
    def writes(self, writes: tuple[Written, ...]) -> None:
        *more, last = writes or (None,)
        self.last, self.more = last, tuple(more)

    def is_live(self) -> bool:
        return self.last is not None

    def is_default(self) -> bool:
        return self.last is not None and all(stamp in DEFAULT_STAMPS for _, stamp, _ in self.writes)

    def ordered(self, names: ActorTable) -> list[Written]:
        """The winner last."""
        table = names.names
        return sorted(self.writes, key=lambda w: (w[1], table[w[0] & INDEX_MASK].encode(), w[0] >> INDEX_BITS))

    def ranked(self, names: ActorTable) -> list[bytes]:
        """Distinct values, the winner first."""
        if not self.more:
            return [] if self.last is None else [self.last[2]]
        return list(dict.fromkeys(each[2] for each in reversed(self.ordered(names))))

    def author(self, names: ActorTable) -> str:
        """Who wrote the winner."""
        return names.names[self.ordered(names)[-1][0] & INDEX_MASK]

    def value(self, names: ActorTable) -> Value:
        return None if self.last is None else unpack(self.ranked(names)[0])

    def mark(self, names: ActorTable) -> Any:
        return None if self.last is None else self.ranked(names)[0]

    def others(self, names: ActorTable) -> list[Value]:
        written = {raw for _, stamp, raw in self.writes if stamp not in DEFAULT_STAMPS}
        return [unpack(raw) for raw in self.ranked(names)[1:] if raw in written]

    def dots(self) -> Iterator[Dot]:
        for dot, _, _ in self.writes:
            yield dot

    def remove(self, by: Dot, seen: Seen, rows: Rows) -> None:
        self.writes = tuple(each for each in self.writes if not is_seen(each[0], by, seen))

    def join(self, other: RegisterStore, mine: Clock, theirs: Clock) -> None:
        if self.last != other.last or self.more != other.more:
            every = {each[0]: each for each in (*self.writes, *other.writes)}
            ours, others = [each[0] for each in self.writes], [each[0] for each in other.writes]
            self.writes = tuple(every[dot] for dot in join_dots(ours, others, mine, theirs))

    def freeze(self, names: Ranks, *, live: bool) -> Any:
        ranks = names.ranks
        if not self.more and self.last is not None:
            dot, stamp, raw = self.last
            return [(ranks[dot & INDEX_MASK], dot >> INDEX_BITS, stamp, raw)]
        return sorted((ranks[dot & INDEX_MASK], dot >> INDEX_BITS, stamp, raw) for dot, stamp, raw in self.writes)

    def thaw(self, plain: bytes, names: Thaw, depth: int) -> None:
        self.enter([(names.dot(rank, seq), stamp, raw) for rank, seq, stamp, raw in _writes_decode(plain)])

    def enter(self, writes: list[Written]) -> None:
        """Fill this new register with the writes of a snapshot. Raises ``InvalidBytes``."""
        for _, stamp, raw in writes:
            check_packed(raw)
            if not 0 <= stamp <= HLC_MAX:
                raise InvalidBytes("a stamp of more than 63 bits")
        if len(writes) == 1:
            self.last = writes[0]
            return
        if len({dot & INDEX_MASK for dot, _, _ in writes}) < len(writes):
            raise InvalidBytes("two writes of one actor in one register")
        self.writes = tuple(writes)

    def copy(self) -> RegisterStore:
        twin = type(self)()
        twin.last, twin.more = self.last, self.more
        return twin

    def memento(self, op: Any, dot: Dot, refs: Sequence[int]) -> Any:
        return self.writes

    def restore(self, memento: Any) -> None:
        self.writes = memento


@register(WriteMulti)
class MultiStore(RegisterStore):
    """The same writes, all of them shown: sorted by their canonical bytes, equal ones once."""

    kind = "multi"

    def value(self, names: ActorTable) -> list[Value]:
        return [unpack(raw) for raw in sorted({each[2] for each in self.writes})]

    def mark(self, names: ActorTable) -> Any:
        return sorted({each[2] for each in self.writes})

    def others(self, names: ActorTable) -> list[Value]:
        return []


class Register(Handle):
    """A shared value. Of concurrent writes, the later one wins."""

    __slots__ = ()
    _store = RegisterStore
    _write = Write

    def set(self, value: Value) -> None:
        """Write ``value``. Raises ``InvalidValue`` for a value that cannot be stored."""
        assign(self._doc, self._wire, value, self._write)

    @property
    def value(self) -> Value:
        """The current value. ``None`` if the register does not exist."""
        store: Any = self._doc.find(self._path, self._store)
        return None if store is None else store.value(self._doc.actors)

    @property
    def author(self) -> str | None:
        """The actor that wrote the current value, or ``None``. In a space, an actor begins with the id of its node."""
        store: Any = self._doc.find(self._path, self._store)
        return None if store is None or store.last is None else store.author(self._doc.actors)


class Multi(Register):
    """A shared value that keeps all concurrent writes. The next write replaces those that it has seen."""

    __slots__ = ()
    _store = MultiStore
    _write = WriteMulti

    @property
    def value(self) -> list[Value]:
        """The concurrently written values, in the same order on every replica. Empty if there was no write."""
        store = self._doc.find(self._path, MultiStore)
        return [] if store is None else store.value(self._doc.actors)


def is_weak(store: Any) -> bool:
    """Whether it is a register that holds a default, or an entry of a dict that was expanded."""
    return type(store) is RegisterStore and all(stamp in WEAK_STAMPS for _, stamp, _ in store.writes)


def assign(doc: Owner, path: Path, value: Value, write: type[Write] = Write) -> None:
    """Write ``value`` into the register at ``path``, without a handle of it. Raises ``InvalidValue``."""
    raw = pack(value)
    store = doc.target(path, write.store)  # type: ignore[arg-type]
    last = None if store is None else store.last
    if last is None or (not store.more and last[0] & INDEX_MASK == doc.index):
        doc.write(write(path, raw, ()), True, store)
    else:
        doc.write(write(path, raw, doc.seen([dot for dot, _, _ in store.writes])), True, store)


_writes_decode = msgspec.msgpack.Decoder(list[tuple[int, int, int, bytes]]).decode
