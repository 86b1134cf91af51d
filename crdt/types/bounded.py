"""The bounded counter, which stays at or above zero without coordination.

Checking the value before a decrement is not enough, since two replicas may both take the last unit. So the value is
divided into *rights*. Each right belongs to one actor, and only that actor may spend it or transfer it.

Each actor has a *row* with the totals of its grants and transfers (``counter_rows``). A row is called *spent* when a
removal of the counter has seen all its operations. That is unrelated to spending rights.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import Needs, Op, Ranks, Store, Thaw, register
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.errors import BoundExceeded, InvalidBytes, InvalidValue
from gossamer.crdt.core.path import Step, below
from gossamer.crdt.types.counter import AMOUNT_MAX, whole
from gossamer.crdt.types.counter_rows import NOTHING, ForgetRows, Row, RowStore, Sums, decode_total, encode_total
from gossamer.crdt.types.handle import Number
from gossamer.crdt.types.map import MapStore

GRANT_MAX = AMOUNT_MAX << 1  # a grant also repays its author's debt; a larger debt takes several grants


class Grant(Op, tag=2):
    """Give the author ``amount`` rights, or spend that many when negative."""

    amount: int

    def perform(self, store: BoundedStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        store.latest(dot).total += self.amount

    def check(self, needs: Needs) -> None:
        super().check(needs)
        if not -AMOUNT_MAX <= self.amount <= GRANT_MAX:
            raise InvalidBytes("malformed CRDT data: amount does not fit in 64 bits")


class Transfer(Op, tag=3):
    """Give ``amount`` of the author's rights to another actor."""

    amount: int
    to: int  # a reference, from ``Owner.refer``

    def perform(self, store: BoundedStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        row = store.latest(dot)
        receiver = refs[self.to]
        row.sent = {**row.sent, receiver: row.sent.get(receiver, 0) + self.amount}

    def check(self, needs: Needs) -> None:
        super().check(needs)
        if not 0 <= self.amount <= AMOUNT_MAX or needs.named(self.to) == needs.own:
            raise InvalidBytes("malformed CRDT data: transfer has a negative amount, or the same sender and receiver")


class Regrant(Grant, tag=33):
    """A grant that begins a new row, because the author's old one is spent."""

    def perform(self, store: BoundedStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        store.begin(dot)
        super().perform(store, dot, refs, stamp)


class Retransfer(Transfer, tag=34):
    """A transfer that begins a new row, because the author's old one is spent."""

    def perform(self, store: BoundedStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        store.begin(dot)
        super().perform(store, dot, refs, stamp)


class Inherit(Transfer, tag=35):
    """Take ``amount`` rights from ``to``, a former log of the same writer. It is stored as a negative transfer."""

    def perform(self, store: BoundedStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        row = store.latest(dot)
        former = refs[self.to]
        row.sent = {**row.sent, former: row.sent.get(former, 0) - self.amount}


class ForgetBounded(ForgetRows, tag=43):
    """Discard the spent rows of a bounded counter."""


@register(Grant, Transfer, Regrant, Retransfer, Inherit, ForgetBounded)
class BoundedStore(RowStore):
    """An escrow: an increment grants rights to its author, and a decrement spends rights of its author.

    Law    an actor spends and transfers only the rights that it holds, so concurrent decrements cannot overdraw the
           counter. If a log is lost, its rights are lost with it.
    Join   as in ``RowStore``. A removal cancels the rights that it saw, so a concurrent decrement can leave its author
           in debt. A debt reads as 0, and that actor's next grant repays it.
    Cost   O(actors + transfers) for everything.
    Source Balegas et al. 2015 (bounded counter CRDT), doi:10.1109/SRDS.2015.32.
    """

    __slots__ = ()
    kind = "bounded"
    _forget = ForgetBounded

    def latest(self, dot: Dot) -> Row:
        """Record ``dot`` as the latest operation of its author, and return that actor's row."""
        row = self.table.get(dot & INDEX_MASK) or self.begin(dot)
        row.last = dot >> INDEX_BITS
        return row

    def rights(self) -> dict[int, int]:
        """Return the rights by actor number. A debt is negative."""
        held: dict[int, int] = {}
        inherited: dict[tuple[int, int], int] = {}  # by heir and former actor
        for index, row in self.table.items():
            if row.is_spent:
                continue
            held[index] = held.get(index, 0) + row.total - row.base.total
            for receiver, total in row.sent.items():
                moved = total - row.base.sent.get(receiver, 0)
                held[index] -= moved
                held[receiver] = held.get(receiver, 0) + moved
                if moved < 0:
                    inherited[index, receiver] = -moved
        if inherited:
            _cancel_removed_inheritance(held, inherited)
        return held

    def value(self, names: ActorTable) -> int:
        return sum(held for held in self.rights().values() if held > 0)

    def freeze(self, names: Ranks, *, live: bool) -> Any:
        ranks = names.ranks
        plain = []
        for index in sorted(self.table, key=ranks.__getitem__):
            row = self.table[index]
            if not live:
                sums = row.sums()
                base = row.base
                length = row.last - row.first
            elif row.is_spent:
                continue
            else:
                sums = _sums_since_removal(row)
                base = NOTHING
                length = 0
            plain.append((ranks[index], length, _freeze_sums(sums, ranks), _freeze_sums(base, ranks)))
        return plain

    def thaw(self, plain: bytes, names: Thaw, depth: int) -> None:
        for rank, length, sums, base in _rows_decode(plain):
            index = names.index(rank)
            if index in self.table or not 0 <= length < sums.seq:
                raise InvalidBytes("duplicate or malformed bounded counter row")
            last, total, sent = _thaw_sums(rank, sums, names)
            seen = _thaw_sums(rank, base, names) if base.seq else NOTHING
            self.table[index] = Row(last - length, last, total, sent, seen)

    def mentions(self) -> Iterator[int]:
        for row in self.table.values():
            yield from row.sent
            yield from row.base.sent


class Bounded(Number):
    """A shared counter that never falls below zero (escrow counter).

    Each actor holds rights to a part of the value, and can subtract only that part. So no coordination is needed.
    """

    __slots__ = ()
    _store = BoundedStore

    def increment(self, amount: int = 1) -> None:
        """Add ``amount``, which must not be negative. This actor receives the rights to subtract it."""
        whole(amount)
        # A debt reads as 0, so the grant must repay it for the value to rise by ``amount``.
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
            raise InvalidValue("a bounded counter's rights must be transferred to another actor")
        self._require(amount)
        self._doc.seen(())  # drops the references of the previous operation
        transfer = Retransfer if self._is_spent() else Transfer
        self._doc.write(transfer(self._wire, amount, self._doc.refer(to)))

    @property
    def rights(self) -> int:
        """The amount that this actor may subtract now."""
        return max(0, self._held())

    @property
    def holders(self) -> dict[str, int]:
        """The rights of each actor, including this one."""
        store = self._doc.find(self._path, BoundedStore)
        actors = self._doc.actors
        held = {} if store is None else store.rights()
        return {actors.names[index]: held[index] for index in actors.ordered(held) if held[index] > 0}

    @property
    def value(self) -> int:
        """The current value, which is the sum of all rights. 0 if the counter does not exist."""
        store = self._doc.find(self._path, BoundedStore)
        return 0 if store is None else store.value(self._doc.actors)

    def _grant(self, amount: int) -> None:
        grant = Regrant if self._is_spent() else Grant
        self._doc.write(grant(self._wire, amount))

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


def _cancel_removed_inheritance(held: dict[int, int], inherited: dict[tuple[int, int], int]) -> None:
    """Take back the rights that were inherited while a concurrent removal cancelled them.

    They would otherwise count again, since the debt of a former actor reads as 0, and it never repays it.
    """
    for _ in range(len(inherited)):  # an heir may be the former actor of another
        indebted = [(heir, former) for (heir, former), amount in inherited.items() if amount and held[former] < 0]
        if not indebted:
            return
        for heir, former in indebted:
            amount = min(inherited[heir, former], -held[former])
            inherited[heir, former] -= amount
            held[former] += amount
            held[heir] -= amount


def inherit(counter: Bounded, former: str) -> None:
    """Take all rights of the actor ``former``.

    It must never write again, and this replica must have all its operations. Otherwise a right could be spent twice.
    """
    if counter._is_spent():
        counter._grant(0)  # begins a new row, which ``Inherit`` cannot do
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


class _FrozenSums(NamedTuple):
    seq: int
    total: int | bytes
    transfers: list[int | bytes]  # a flat list of pairs: the receiver's rank and the amount


def _sums_since_removal(row: Row) -> Sums:
    sent = {}
    for receiver, total in row.sent.items():
        moved = total - row.base.sent.get(receiver, 0)
        if moved:
            sent[receiver] = moved
    return Sums(row.last, row.total - row.base.total, sent)


def _freeze_sums(sums: Sums, ranks: dict[int, int]) -> tuple[Any, ...]:
    transfers: list[int | bytes] = []
    for receiver in sorted(sums.sent, key=ranks.__getitem__):
        transfers += (ranks[receiver], encode_total(sums.sent[receiver]))
    return sums.seq, encode_total(sums.total), transfers


def _thaw_sums(rank: int, plain: _FrozenSums, names: Thaw) -> Sums:
    seq, total, transfers = plain
    if len(transfers) % 2:
        raise InvalidBytes("malformed CRDT data: incomplete (receiver, amount) pair in transfers")
    sent = {}
    for at in range(0, len(transfers), 2):
        receiver, amount = transfers[at : at + 2]
        if type(receiver) is not int:
            raise InvalidBytes("malformed CRDT data: transfer has an invalid receiver")
        sent[names.index(receiver)] = decode_total(amount)
    return Sums(names.dot(rank, seq) >> INDEX_BITS, decode_total(total), sent)


_rows_decode = msgspec.msgpack.Decoder(list[tuple[int, int, _FrozenSums, _FrozenSums]]).decode
