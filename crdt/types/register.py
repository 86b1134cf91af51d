"""Registers, which hold one value that each write replaces as a whole.

Both kinds store all concurrent writes. ``Register`` shows the latest of them, and ``Multi`` shows them all. Timestamps
decide only between concurrent writes, so a replica with a slow clock can still overwrite what it has seen.
"""

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import (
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
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.hlc import DEFAULT_STAMPS, HLC_MAX, WEAK_STAMPS
from gossamer.crdt.core.path import SHORT_KEY, Path, check_path
from gossamer.crdt.core.value import Value, check_packed, pack, unpack
from gossamer.crdt.types.handle import Handle

# The dot, the timestamp and the packed value. Every write creates one, and a plain tuple is the cheapest form.
Written = tuple[Dot, int, bytes]


class Write(Op, tag=4):
    """Replace the writes that the author had seen with ``value``."""

    value: bytes
    seen: tuple[int, ...]

    def perform(self, store: RegisterStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        written = (dot, stamp, self.value)
        if store.last is None:
            store.last = written
            return
        last_dot, _, _ = store.last
        if not store.more and last_dot & INDEX_MASK == dot & INDEX_MASK:
            store.last = written  # an actor has always seen its own earlier write
        else:
            store.writes = (*store.concurrent_with(dot, resolve(self.seen, refs)), written)

    def check(self, needs: Needs) -> None:
        # A path of one or two short keys is always valid, which saves the call.
        path = self.path
        if type(path) is str:
            if len(path) > SHORT_KEY:
                check_path(path, needs)
        elif len(path) != 2 or not type(path[0]) is type(path[1]) is str or len(path[0]) + len(path[1]) > SHORT_KEY:
            check_path(path, needs)
        check_packed(self.value)
        if self.seen:
            needs.seen(self.seen)


class WriteMulti(Write, tag=5):
    """A write to a multi-value register."""


@register(Write)
class RegisterStore(Store, msgspec.Struct, gc=False, eq=False):
    """The writes that no other write has replaced. They are concurrent, so each actor has at most one.

    Value  that of the greatest (timestamp, actor's name, seq). Any total order would converge; this one follows wall
           time if the clocks are good.
    Join   a write stays unless the other side has seen it and no longer has it.
    Cost   O(concurrent writes), usually one: about 200 B plus the value. A register is never in a reference cycle, so
           it is hidden from Python's garbage collector, which would pause for 0.1 s per 200,000 registers.
    """

    kind = "register"
    last: Written | None = None  # usually the only write; None only if there is none
    more: tuple[Written, ...] = ()  # the others, one of which may be the winner

    @property
    def writes(self) -> tuple[Written, ...]:
        return () if self.last is None else (*self.more, self.last)

    @writes.setter
    def writes(self, writes: tuple[Written, ...]) -> None:
        self.last = writes[-1] if writes else None
        self.more = writes[:-1]

    def concurrent_with(self, by: Dot, seen: Seen) -> list[Written]:
        """Return the writes that the author of operation ``by`` had not seen."""
        concurrent = []
        for write in self.writes:
            dot, _, _ = write
            if not is_seen(dot, by, seen):
                concurrent.append(write)
        return concurrent

    def is_live(self) -> bool:
        return self.last is not None

    def is_default(self) -> bool:
        return self.last is not None and all(stamp in DEFAULT_STAMPS for _, stamp, _ in self.writes)

    def ordered(self, names: ActorTable) -> list[Written]:
        """Return the writes, with the winner last."""

        def priority(write: Written) -> tuple[int, bytes, int]:
            dot, stamp, _ = write
            # Ties are broken by the actor's name, because its number differs between replicas.
            return stamp, names.names[dot & INDEX_MASK].encode(), dot >> INDEX_BITS

        return sorted(self.writes, key=priority)

    def ranked(self, names: ActorTable) -> list[bytes]:
        """Return the distinct values, with the winner first."""
        if self.last is None:
            return []
        if not self.more:
            _, _, value = self.last
            return [value]
        return list(dict.fromkeys(raw for _, _, raw in reversed(self.ordered(names))))

    def author(self, names: ActorTable) -> str:
        """Return the actor of the winning write."""
        dot, _, _ = self.ordered(names)[-1]
        return names.names[dot & INDEX_MASK]

    def value(self, names: ActorTable) -> Value:
        return None if self.last is None else unpack(self.ranked(names)[0])

    def mark(self, names: ActorTable) -> Any:
        return None if self.last is None else self.ranked(names)[0]

    def others(self, names: ActorTable) -> list[Value]:
        # A default is meant to be overwritten, so losing one is not a conflict.
        written = {raw for _, stamp, raw in self.writes if stamp not in DEFAULT_STAMPS}
        return [unpack(raw) for raw in self.ranked(names)[1:] if raw in written]

    def dots(self) -> Iterator[Dot]:
        for dot, _, _ in self.writes:
            yield dot

    def remove(self, by: Dot, seen: Seen, rows: Rows) -> None:
        self.writes = tuple(self.concurrent_with(by, seen))

    def join(self, other: RegisterStore, mine: Clock, theirs: Clock) -> None:
        if self.last != other.last or self.more != other.more:
            my_dots = [dot for dot, _, _ in self.writes]
            their_dots = [dot for dot, _, _ in other.writes]
            by_dot = dict(zip(my_dots + their_dots, self.writes + other.writes, strict=True))
            self.writes = tuple(by_dot[dot] for dot in join_dots(my_dots, their_dots, mine, theirs))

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
                raise InvalidBytes("malformed CRDT data: timestamp does not fit in 63 bits")
        if len(writes) == 1:
            self.last = writes[0]
            return
        if len({dot & INDEX_MASK for dot, _, _ in writes}) < len(writes):
            raise InvalidBytes("malformed CRDT data: register has two writes from the same actor")
        self.writes = tuple(writes)

    def copy(self) -> RegisterStore:
        clone = type(self)()
        clone.last = self.last
        clone.more = self.more
        return clone

    def memento(self, op: Any, dot: Dot, refs: Sequence[int]) -> Any:
        return self.writes

    def restore(self, memento: Any) -> None:
        self.writes = memento


@register(WriteMulti)
class MultiStore(RegisterStore):
    """A register that shows all its distinct values, sorted by their canonical bytes."""

    kind = "multi"

    def value(self, names: ActorTable) -> list[Value]:
        return [unpack(raw) for raw in sorted({raw for _, _, raw in self.writes})]

    def mark(self, names: ActorTable) -> Any:
        return sorted({raw for _, _, raw in self.writes})

    def others(self, names: ActorTable) -> list[Value]:
        return []


class Register(Handle):
    """A shared value (last-writer-wins register). Of concurrent writes, the later one wins."""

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
    """A multi-value register: it keeps all concurrent writes. The next write replaces those that it has seen."""

    __slots__ = ()
    _store = MultiStore
    _write = WriteMulti

    @property
    def value(self) -> list[Value]:
        """The concurrently written values, in the same order on every replica. Empty if there was no write."""
        store = self._doc.find(self._path, MultiStore)
        return [] if store is None else store.value(self._doc.actors)


def is_weak(store: Any) -> bool:
    """Whether ``store`` is a register whose writes are all defaults, or entries of a dict that became a map.

    It is false for a write of ``setdefault`` that has its timestamp from the wall clock.
    """
    return type(store) is RegisterStore and all(stamp in WEAK_STAMPS for _, stamp, _ in store.writes)


def assign(doc: Owner, path: Path, value: Value, write: type[Write] = Write) -> None:
    """Write ``value`` to the register at ``path``, without creating a handle. Raises ``InvalidValue``."""
    raw = pack(value)
    store = doc.target(path, write.store)  # type: ignore[arg-type]
    seen: tuple[int, ...] = ()
    if store is not None and store.last is not None:
        last_dot, _, _ = store.last
        if store.more or last_dot & INDEX_MASK != doc.index:  # an operation lists only the dots of other actors
            seen = doc.seen([dot for dot, _, _ in store.writes])
    doc.write(write(path, raw, seen), True, store)


_writes_decode = msgspec.msgpack.Decoder(list[tuple[int, int, int, bytes]]).decode
