"""Counter: incremented and decremented by all replicas, and removable."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from crdt.core.actors import ActorTable
from crdt.core.causal import Needs, Op, Ranks, Thaw, register
from crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from crdt.core.errors import InvalidBytes, InvalidValue
from crdt.core.path import SHORT_KEY, check_path
from crdt.types.counter_rows import NOTHING, ForgetRows, Row, RowStore, narrow, wide
from crdt.types.number import Number
from crdt.types.placeholders import default_of

AMOUNT_MAX = (1 << 63) - 1


class Increment(Op, tag=1):
    """Add ``amount``, negative to decrement."""

    amount: Annotated[int, Meta(ge=-AMOUNT_MAX, le=AMOUNT_MAX)]

    def perform(self, store: CounterStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        amount = self.amount
        try:
            row = store.table[dot & INDEX_MASK]
        except KeyError:
            row = store.begin(dot)
        was_spent = row.last <= row.base[0]
        row.total += amount
        row.last = dot >> INDEX_BITS
        if was_spent:
            store.recount()
        else:
            store.number += amount

    def check(self, needs: Needs) -> None:
        path = self.path
        if type(path) is not str or len(path) > SHORT_KEY:
            check_path(path, needs)


class Restart(Increment, tag=32):
    """The first increment after a removal of all that its author had added: a new row in place of the old one."""

    def perform(self, store: CounterStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        store.begin(dot).total = self.amount
        store.recount()


class Forget(ForgetRows, tag=42):
    """Forget rows of a counter that count no more."""


@register(Increment, Restart, Forget)
class CounterStore(RowStore):
    """Per actor what it added so far, and the part of it that removals saw, which counts no more. Join: see
    ``counter_rows``.

    Delta  an increment; a removal carries the totals it saw, so two removals never count one increment twice.
    Cost   increment and value O(1), join O(actors), about 200 B an actor.
    Source Baquero, Almeida, Lerche 2016 (the problem with embedded counters): their epochs, with baselines inside.
    """

    __slots__ = ("number",)
    kind = "counter"
    _forget = Forget

    def __init__(self) -> None:
        super().__init__()
        self.number = 0

    def value(self, names: ActorTable) -> int:
        return self.number

    @staticmethod
    def check_row(plain: Sequence[Any], needs: Needs) -> None:
        RowStore.check_row(plain, needs)
        if len(plain) > 2:
            raise InvalidBytes("a counter with rights")

    def freeze(self, names: Ranks, *, live: bool) -> Any:
        rows: list[tuple[int | bytes, ...]] = []
        for index in sorted(self.table, key=names.ranks.__getitem__):
            row = self.table[index]
            base_seq, base, _ = row.base
            if not live:
                base_row = (base_seq, wide(base)) if base_seq else ()
                rows.append((names.ranks[index], row.last, _span(row.first, row.last), wide(row.total), *base_row))
            elif not row.is_spent:
                rows.append((names.ranks[index], row.last, wide(row.total - base)))
        return rows

    def thaw(self, plain: bytes, names: Thaw, depth: int) -> None:
        for rank, last, span, total, base_seq, base in map(msgspec.structs.astuple, _rows_decode(plain)):
            index = names.index(rank)
            first = last - span if span >= 0 else -span
            if index in self.table or not 0 < first <= last or span != _span(first, last):
                raise InvalidBytes("a counter's row twice, or of no allowed shape")
            names.dot(rank, last)
            self.table[index] = Row(first, last, narrow(total), NOTHING[2], NOTHING)
            if base_seq:
                names.dot(rank, base_seq)
                self.table[index].base = base_seq, narrow(base), NOTHING[2]
        self.recount()

    def recount(self) -> None:
        self.number = sum(row.total - row.base[1] for row in self.table.values() if not row.is_spent)


class Counter(Number):
    """A shared integer. Concurrent increments and decrements add up."""

    __slots__ = ()
    _store = CounterStore

    def increment(self, amount: int = 1) -> None:
        """Add ``amount``. Raises ``InvalidValue`` unless it is a non-negative integer."""
        self._add(amount if type(amount) is int and 0 <= amount <= AMOUNT_MAX else whole(amount))

    def decrement(self, amount: int = 1) -> None:
        """Subtract ``amount``. Raises ``InvalidValue`` unless it is a non-negative integer."""
        self._add(-whole(amount))

    def _add(self, amount: int) -> None:
        doc = self._doc
        store = doc.target(self._wire, CounterStore)
        if store is not None and store.is_spent(doc.index):
            doc.write(Restart(self._wire, amount), True, store)
        else:
            doc.write(Increment(self._wire, amount), True, store)

    @property
    def value(self) -> int:
        """The current value. 0 if the counter does not exist."""
        store = self._doc.find(self._path, CounterStore)
        if store is None or not (store.number or store.is_live()):
            return default_of(self._doc, self._path, CounterStore) or 0
        return store.number - self._doc.excess(self._path)  # type: ignore[no-any-return]


def whole(amount: object) -> int:
    """``amount`` if a counter takes it. Raises ``InvalidValue``."""
    if type(amount) is not int:
        raise InvalidValue(f"an amount is an int, got {type(amount).__name__}")
    if not 0 <= amount <= AMOUNT_MAX:
        raise InvalidValue(f"an amount of {amount}: 0 to 2^63-1 are allowed; use decrement to go down")
    return amount


class _Row(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    rank: int
    last: int
    span: int
    total: int | bytes
    base_seq: int = 0
    base: int | bytes = 0


def _span(first: int, last: int) -> int:
    """How far a row reaches back, or below zero where it begins: whichever is the smaller number. A counter that is as
    old as its document does not grow with it."""
    return last - first if last - first < first else -first


_rows_decode = msgspec.msgpack.Decoder(list[_Row]).decode
