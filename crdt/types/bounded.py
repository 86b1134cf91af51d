"""Bounded counter: never below zero, whatever replicas do at the same time. A replica can only spend rights that it
holds.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from crdt.core.actors import ActorTable
from crdt.core.causal import Needs, Op, Ranks, Store, Thaw, register
from crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from crdt.core.errors import BoundExceeded, InvalidBytes, InvalidValue
from crdt.core.path import Step, below
from crdt.types.counter import AMOUNT_MAX, whole
from crdt.types.counter_rows import NOTHING, ForgetRows, Row, RowStore, Sums, narrow, wide
from crdt.types.map import MapStore
from crdt.types.number import Number

GRANT_MAX = AMOUNT_MAX << 1  # an amount, and what makes up for a debt; a larger one takes several


class Grant(Op, tag=2):
    """Give the author ``amount`` rights, or spend that many when negative."""

    amount: int

    def perform(self, store: BoundedStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        store.latest(dot).total += self.amount

    def check(self, needs: Needs) -> None:
        super().check(needs)
        if not -AMOUNT_MAX <= self.amount <= GRANT_MAX:
            raise InvalidBytes("an amount of more than 64 bits")


class Transfer(Op, tag=3):
    """Hand ``amount`` rights of the author over to the actor ``to`` refers to."""

    amount: int
    to: int

    def perform(self, store: BoundedStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        row, to = store.latest(dot), refs[self.to]
        row.sent = {**row.sent, to: row.sent.get(to, 0) + self.amount}

    def check(self, needs: Needs) -> None:
        super().check(needs)
        if not 0 <= self.amount <= AMOUNT_MAX or needs.named(self.to) == needs.own:
            raise InvalidBytes("a transfer to oneself, or of a negative amount")


class Regrant(Grant, tag=33):
    """The same, after a removal of all its author did before: a new row takes the place of the old one."""

    def perform(self, store: BoundedStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        store.begin(dot)
        super().perform(store, dot, refs, stamp)


class Retransfer(Transfer, tag=34):
    """A transfer, as ``Regrant`` is a grant."""

    def perform(self, store: BoundedStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        store.begin(dot)
        super().perform(store, dot, refs, stamp)


class Inherit(Transfer, tag=35):
    """Take ``amount`` rights from ``to``, a former log of the same writer. The row has it as a negative transfer."""

    def perform(self, store: BoundedStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        row, former = store.latest(dot), refs[self.to]
        row.sent = {**row.sent, former: row.sent.get(former, 0) - self.amount}


class ForgetBounded(ForgetRows, tag=43):
    """Forget rows of a bounded counter that count no more."""


@register(Grant, Transfer, Regrant, Retransfer, Inherit, ForgetBounded)
class BoundedStore(RowStore):
    """Escrow: an increment grants rights to its maker, a decrement spends rights its maker holds, rights move.

    Law    an actor alone changes its row, and only as far as its own rights go; so no row of rights, and no sum of
           them, is ever below zero. A lost log takes its rights along.
    Join   see ``counter_rows``: a counter whose rows are rights. A removal saw rows, which count no more. A decrement
           made beside it may then exceed what its maker has left: that reads as 0, and the next grant makes up for it.
    Cost   O(actors + transfers) for everything.
    Source Balegas et al. 2015 (bounded counter CRDT), doi:10.1109/SRDS.2015.32.
    """

    __slots__ = ()
    kind = "bounded"
    _forget = ForgetBounded

    def latest(self, dot: Dot) -> Row:
        """The row of the author of ``dot``, which is the latest of its operations here."""
        row = self.table.get(dot & INDEX_MASK) or self.begin(dot)
        row.last = dot >> INDEX_BITS
        return row

    def rights(self) -> dict[int, int]:
        """Rights by actor number, debts too."""
        held: dict[int, int] = {}
        for index, row in self.table.items():
            if row.is_spent:
                continue
            _, base, base_sent = row.base
            held[index] = held.get(index, 0) + row.total - base
            for to, total in row.sent.items():
                moved = total - base_sent.get(to, 0)
                held[index] -= moved
                held[to] = held.get(to, 0) + moved
        return held

    def value(self, names: ActorTable) -> int:
        return sum(held for held in self.rights().values() if held > 0)

    def freeze(self, names: Ranks, *, live: bool) -> Any:
        ranks = names.ranks
        plain = []
        for index in sorted(self.table, key=ranks.__getitem__):
            row = self.table[index]
            sums, base = row.sums(), row.base
            if live:
                if row.is_spent:
                    continue
                left = {to: total - base[2].get(to, 0) for to, total in row.sent.items()}
                sums = row.last, row.total - base[1], {to: moved for to, moved in left.items() if moved}
                base = NOTHING
            length = 0 if live else row.last - row.first
            plain.append((ranks[index], length, _freeze_sums(sums, ranks), _freeze_sums(base, ranks)))
        return plain

    def thaw(self, plain: bytes, names: Thaw, depth: int) -> None:
        for rank, length, sums, base in _rows_decode(plain):
            index = names.index(rank)
            if index in self.table or not 0 <= length < sums[0]:
                raise InvalidBytes("a bounded counter's row twice, or of no allowed shape")
            last, total, sent = _thaw_sums(rank, sums, names)
            seen = _thaw_sums(rank, base, names) if base[0] else NOTHING
            self.table[index] = Row(last - length, last, total, sent, seen)

    def mentions(self) -> Iterator[int]:
        for row in self.table.values():
            yield from row.sent
            yield from row.base[2]


class Bounded(Number):
    """A shared counter that never falls below zero.

    Each actor holds rights to a part of the value, and can subtract only that part. So no coordination is needed.
    """

    __slots__ = ()
    _store = BoundedStore

    def increment(self, amount: int = 1) -> None:
        """Add ``amount``, which must not be negative. This actor receives the rights to subtract it."""
        whole(amount)
        debt = min(0, self._held())
        self._grant(min(amount - debt, GRANT_MAX))

    def decrement(self, amount: int = 1) -> None:
        """Subtract ``amount``, which must not be negative.

        Raises ``BoundExceeded`` if this actor has too few rights. The error names the actors that hold the others.
        """
        self._require(whole(amount))
        self._grant(-amount)

    def transfer(self, amount: int, to: str) -> None:
        """Give ``amount`` of this actor's rights to the actor ``to``. In a space, ``to`` may be the id of a node.

        Raises ``BoundExceeded`` if this actor has too few rights, and ``InvalidValue`` if ``to`` is not another actor.
        """
        whole(amount)
        try:
            to = self._doc.actor_of(to)
        except ValueError as wrong:
            raise InvalidValue(str(wrong)) from None
        if to == self._doc.actor:
            raise InvalidValue("rights are transferred to another actor")
        self._require(amount)
        self._doc.seen(())
        transfer = Retransfer if self._is_spent() else Transfer
        self._doc.write(transfer(self._wire, amount, self._doc.refer(to)))

    @property
    def rights(self) -> int:
        """The amount that this actor may subtract now."""
        return max(0, self._held())

    @property
    def holders(self) -> dict[str, int]:
        """The rights of each actor, including this one."""
        store, actors = self._doc.find(self._path, BoundedStore), self._doc.actors
        held = {} if store is None else store.rights()
        return {actors.names[index]: held[index] for index in actors.ordered(held) if held[index] > 0}

    @property
    def value(self) -> int:
        """The current value, which is the sum of all rights. 0 if the counter does not exist."""
        store = self._doc.find(self._path, BoundedStore)
        return 0 if store is None else store.value(self._doc.actors)

    def _grant(self, amount: int) -> None:
        self._doc.write((Regrant if self._is_spent() else Grant)(self._wire, amount))

    def _is_spent(self) -> bool:
        store = self._doc.find(self._path, BoundedStore)
        return store is not None and store.is_spent(self._doc.index)

    def _held(self) -> int:
        store = self._doc.find(self._path, BoundedStore)
        return 0 if store is None else store.rights().get(self._doc.index, 0)

    def _require(self, amount: int) -> None:
        rights = self.rights
        if amount <= rights:
            return
        self._doc.target(self._path, BoundedStore)  # a clash of types is the better reason to refuse
        others = {actor: held for actor, held in self.holders.items() if actor != self._doc.actor}
        raise BoundExceeded(self.path, amount, rights, others)


def inherit(counter: Bounded, former: str) -> None:
    """Take all rights of an actor that writes no more, and whose operations are all here."""
    if counter._is_spent():
        counter._grant(0)
    while amount := min(counter.holders.get(former, 0), AMOUNT_MAX):
        counter._doc.seen(())
        counter._doc.write(Inherit(counter._wire, amount, counter._doc.refer(former)))


def bounded_paths(place: Store, above: tuple[Step, ...]) -> Iterator[tuple[Step, ...]]:
    """Yield the path of each bounded counter below ``place``."""
    inside: Iterable[tuple[Step, Store]] = place.inside()
    if isinstance(place, MapStore) and place.paged is not None:
        inside = ((key, store) for key in place.notable_keys() for store in place.at(key))
    for step, store in inside:
        if isinstance(store, BoundedStore):
            yield below(above, step)
        else:
            yield from bounded_paths(store, below(above, step))


def _freeze_sums(sums: Sums, ranks: dict[int, int]) -> tuple[Any, ...]:
    seq, total, sent = sums
    return (
        seq,
        wide(total),
        [each for to in sorted(sent, key=ranks.__getitem__) for each in (ranks[to], wide(sent[to]))],
    )


def _thaw_sums(rank: int, plain: tuple[int, int | bytes, list[int | bytes]], names: Thaw) -> Sums:
    seq, own, moved = plain
    if len(moved) % 2:
        raise InvalidBytes("half a transfer")
    sent = {}
    for at in range(0, len(moved), 2):
        to = moved[at]
        if type(to) is not int:
            raise InvalidBytes("a transfer to nobody")
        sent[names.index(to)] = narrow(moved[at + 1])
    return names.dot(rank, seq) >> INDEX_BITS, narrow(own), sent


_SumsPlain = tuple[int, int | bytes, list[int | bytes]]
_rows_decode = msgspec.msgpack.Decoder(list[tuple[int, int, _SumsPlain, _SumsPlain]]).decode
