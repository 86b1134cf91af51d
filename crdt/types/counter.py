"""The counter: all replicas increment and decrement it, and concurrent changes add up.

It keeps one total for each actor, since a join of two plain sums could not know which increments both include. That
total is the actor's *row*. A row is *spent* when a removal has seen all its increments (``counter_rows``).

This is also the example of a type with a state of its own; ``flag`` has the steps that every type needs. Such a store
implements these methods of ``Store``. The counter inherits most of them from ``RowStore``.

- ``value`` and ``is_live`` serve reads. A key whose object is not live appears to be missing.
- ``dots`` and ``remove`` serve the deletion of its key, or of a map around it. The deleting replica lists the dots, and
  every replica removes what they cover. So store each piece of state with the dot that wrote it. Keep a write that
  loses to a concurrent one: a deletion may have seen only the winner.
- ``freeze`` and ``thaw`` write and read snapshots. ``join`` merges a snapshot, and must give the state that performing
  the operations of both sides would give. That includes deletions: ``causal.join_dots`` returns the dots that survive.
- ``memento``, ``restore`` and ``copy`` let a failed transaction be undone.

Only a type that keeps something after a removal also needs ``is_bottom``. Only one that adds many operations into one
number needs ``rows``. For any other type, follow ``RegisterStore``, which has all methods of the list in one class.
"""

from collections.abc import Sequence
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import Needs, Op, Ranks, Thaw, register
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.errors import InvalidBytes, InvalidValue
from gossamer.crdt.core.path import SHORT_KEY, check_path
from gossamer.crdt.types.counter_rows import NOTHING, ForgetRows, Row, RowStore, Sums, decode_total, encode_total
from gossamer.crdt.types.handle import Number
from gossamer.crdt.types.placeholders import default_of

AMOUNT_MAX = (1 << 63) - 1  # per operation, so that it is a MessagePack integer; totals may be larger


class Increment(Op, tag=1):
    """Add ``amount`` to the author's total. A decrement is a negative amount."""

    amount: Annotated[int, Meta(ge=-AMOUNT_MAX, le=AMOUNT_MAX)]  # the decoder enforces this, so ``check`` need not

    def perform(self, store: CounterStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        # A dot is one int: the actor's number in the low bits, and the sequence number above them.
        amount = self.amount
        try:
            row = store.table[dot & INDEX_MASK]
        except KeyError:
            row = store.begin(dot)
        was_spent = row.last <= row.base.seq  # ``row.is_spent``, without the call
        row.total += amount
        row.last = dot >> INDEX_BITS
        if was_spent:
            store.recount()
        else:
            store.number += amount

    def check(self, needs: Needs) -> None:
        path = self.path
        if type(path) is not str or len(path) > SHORT_KEY:  # one short key is always valid, which saves the call
            check_path(path, needs)


class Restart(Increment, tag=32):
    """An increment that begins a new row, because the author's old one is spent."""

    def perform(self, store: CounterStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        store.begin(dot).total = self.amount
        store.recount()


class Forget(ForgetRows, tag=42):
    """Discard the spent rows of a counter."""


@register(Increment, Restart, Forget)
class CounterStore(RowStore):
    """The total of each actor, and the part of it that was removed. The value is the sum of the differences.

    Join   as in ``RowStore``.
    Delta  an increment. A removal carries the totals that it saw, so two removals never subtract one increment twice.
    Cost   increment and value O(1), join O(actors), about 200 B for each actor.
    Source Baquero, Almeida, Lerche 2016 (the problem with embedded counters): their epochs, with baselines inside.
    """

    __slots__ = ("number",)
    kind = "counter"
    _forget = Forget

    def __init__(self) -> None:
        super().__init__()
        self.number = 0  # the value, cached so that a read need not add up the rows

    def value(self, names: ActorTable) -> int:
        return self.number

    @staticmethod
    def check_row(plain: Sequence[Any], needs: Needs) -> None:
        RowStore.check_row(plain, needs)
        if len(plain) > 2:
            raise InvalidBytes("malformed CRDT data: only a bounded counter can have rights")

    def freeze(self, names: Ranks, *, live: bool) -> Any:
        # Equal states must give equal bytes. Actor numbers differ between replicas, so rows are named and sorted by
        # rank, which is an actor's position in the order of names.
        rows: list[tuple[int | bytes, ...]] = []
        for index in sorted(self.table, key=names.ranks.__getitem__):
            row = self.table[index]
            rank = names.ranks[index]
            if not live:
                base = (row.base.seq, encode_total(row.base.total)) if row.base.seq else ()
                rows.append((rank, row.last, _span(row.first, row.last), encode_total(row.total), *base))
            elif not row.is_spent:
                # This form is only hashed for the digest, and is never read back.
                rows.append((rank, row.last, encode_total(row.total - row.base.total)))
        return rows

    def thaw(self, plain: bytes, names: Thaw, depth: int) -> None:
        # A snapshot may come from a faulty peer, and no later step checks it again.
        for rank, last, span, total, base_seq, base in map(msgspec.structs.astuple, _rows_decode(plain)):
            index = names.index(rank)
            first = last - span if span >= 0 else -span
            if index in self.table or not 0 < first <= last or span != _span(first, last):
                raise InvalidBytes("duplicate or malformed counter row")
            names.dot(rank, last)  # raises unless the snapshot's clock includes this operation
            row = Row(first, last, decode_total(total), NOTHING.sent, NOTHING)
            if base_seq:
                names.dot(rank, base_seq)
                row.base = Sums(base_seq, decode_total(base), NOTHING.sent)
            self.table[index] = row
        self.recount()

    def recount(self) -> None:
        self.number = sum(row.total - row.base.total for row in self.table.values() if not row.is_spent)


class Counter(Number):
    """A shared integer (PN-counter). Concurrent increments and decrements add up."""

    __slots__ = ()
    _store = CounterStore

    def increment(self, amount: int = 1) -> None:
        """Add ``amount``. Raises ``InvalidValue`` unless it is a non-negative integer."""
        if type(amount) is not int or not 0 <= amount <= AMOUNT_MAX:  # a valid amount saves the call
            whole(amount)
        self._add(amount)

    def decrement(self, amount: int = 1) -> None:
        """Subtract ``amount``. Raises ``InvalidValue`` unless it is a non-negative integer."""
        self._add(-whole(amount))

    def _add(self, amount: int) -> None:
        doc = self._doc
        store = doc.target(self._wire, CounterStore)
        # The author decides whether a new row begins. If each replica decided, the result would depend on whether a
        # concurrent removal had arrived there first.
        is_spent = store is not None and store.is_spent(doc.index)
        operation = Restart if is_spent else Increment
        doc.write(operation(self._wire, amount), True, store)  # passing the checked store saves a second look-up

    @property
    def value(self) -> int:
        """The current value. 0 if the counter does not exist."""
        store = self._doc.find(self._path, CounterStore)
        if store is None or not (store.number or store.is_live()):
            return default_of(self._doc, self._path, CounterStore) or 0
        # Several replicas may each have turned the same default into an increment. It must count only once.
        return store.number - self._doc.excess(self._path)  # type: ignore[no-any-return]


def whole(amount: object) -> int:
    """Return ``amount``. Raises ``InvalidValue`` unless it is an int from 0 to ``AMOUNT_MAX``."""
    if type(amount) is not int:
        raise InvalidValue(f"amount must be an int, got {type(amount).__name__}")
    if not 0 <= amount <= AMOUNT_MAX:
        raise InvalidValue(f"amount must be between 0 and 2^63-1, got {amount}; use decrement to subtract")
    return amount


class _FrozenRow(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """A row as ``freeze`` writes it."""

    rank: int
    last: int
    span: int
    total: int | bytes
    base_seq: int = 0
    base: int | bytes = 0


def _span(first: int, last: int) -> int:
    """Encode ``first`` as its distance from ``last`` or as its negative, whichever is nearer to zero.

    Small numbers take fewer bytes. This one is small both for a new row and for one that is as old as its log.
    """
    return last - first if last - first < first else -first


_rows_decode = msgspec.msgpack.Decoder(list[_FrozenRow]).decode
