"""The accounting of one quota: a bounded counter (an escrow CRDT), and the units reclaimed from retired writers.

An actor's rights are the units that it may spend. Only an actor can change its own row of a bounded counter, so the
rights of a retired node cannot be moved. They are marked as abandoned and stay in the counter. The node that reclaims
them grants itself as many, and records that.

    limit   = all rights in the counter - reclaimed - charged - excess
    balance = rights of abandoned actors + expired reservations - reclaimed - charged - excess

A positive balance can be reclaimed. A negative one is an overdraft: more rights are in circulation than the limit has.
Every node then withholds that many units, until one has repaid them. All terms are shared state, so the accounts become
right again whatever happened concurrently.

    abandoned  set: actors whose rights may be reclaimed
    revoked    set: those of them that another node marked, until their own node has seen that
    reclaimed  counter: rights granted in place of abandoned ones, less those repaid
    charged    actor -> [units that it used up in writes that were rejected, the length of its log at that time]
    excess     actor -> the most units by which it has seen give-backs exceed takes; the largest entry counts
    reserved   id -> a ``Reservation``
    expired    set: the ids of reservations whose units may be reclaimed
    marks      set: "ACTOR ID" for each grantor that waits for the lease of that actor to end (``lease.py``)
    escrow     id -> an ``Escrow``
    claims     actor -> whether it is reclaiming now (``reclaim.py``)
    used       actor -> counter: rights of a rate limit that it was handed, and that were used in the current period

Two totals bound what can be given back. Writes from before they were added lack them, which shows as a difference in:

    granted - taken = all rights in the counter - reclaimed

Nodes that give back the same units at once make ``taken`` negative. That is recorded as excess before a take hides it.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple

from gossamer.crdt import Bounded, Map
from gossamer.mesh.extensions.quotas.names import LEASES, LEDGERS, TOTALS, node_of
from gossamer.mesh.state.space import Space
from gossamer.transport.identity import NodeId

UNITS_MAX = 1 << 62  # per operation


def covers(space: Space, clock: Mapping[str, int]) -> bool:
    """Whether this node has all writes up to ``clock``."""
    own = space.clock
    return all(own.get(actor, 0) >= seq for actor, seq in clock.items())


class Reservation(NamedTuple):
    """Rights of ``actor`` that may be reclaimed when its node has been down for ``ttl_s``."""

    actor: str
    units: int
    ttl_s: float


class Escrow(NamedTuple):
    """Rights that ``actor`` has received from a leased share, and may not use until its ``grantors`` know that."""

    actor: str
    units: int
    grantors: list[bytes]


class Ledger:
    """Reads and writes the accounts of the quota ``key``. Each write is atomic, and raises what a space raises."""

    def __init__(self, space: Space, key: str) -> None:
        self.space = space
        self._key = key

    @property
    def counter(self) -> Bounded:
        """The rights of all actors, abandoned ones included."""
        return self.space.bounded_counter(self._key)

    @property
    def _map(self) -> Map:
        return self.space.map(LEDGERS).map(self._key)

    def _read(self) -> dict[str, Any]:
        return self._map.value

    @property
    def limit(self) -> int:
        """The units that all nodes together may still use."""
        return max(0, self.counter.value - self._booked(self._read()))

    @property
    def balance(self) -> int:
        """The rights that can be reclaimed; negative for an overdraft."""
        return self._balance(self._read())

    def _balance(self, entries: dict[str, Any]) -> int:
        abandoned = entries.get("abandoned", ())
        holders = self.counter.holders if abandoned else {}
        return sum(holders.get(actor, 0) for actor in abandoned) + _expired_units(entries) - self._booked(entries)

    def _booked(self, entries: dict[str, Any]) -> int:
        charged = sum(units for units, _ in entries.get("charged", {}).values())
        return int(entries.get("reclaimed", 0) + charged + self._excess(entries))

    @property
    def holders(self) -> dict[str, int]:
        """The rights that are not abandoned, by actor."""
        abandoned = set(self._read().get("abandoned", ()))
        return {actor: units for actor, units in self.counter.holders.items() if actor not in abandoned}

    @property
    def usable(self) -> int:
        """This node's rights, less those that it has to withhold."""
        rights = self.counter.rights
        entries = self._read()
        if not entries and not self._excess(entries):
            return rights
        actor = self.space.actor
        if actor in entries.get("abandoned", ()):
            return 0
        withheld = int(entries.get("used", {}).get(actor, 0)) + self.in_escrow
        return max(0, rights - withheld + min(0, self._balance(entries)))

    @property
    def is_withheld(self) -> bool:
        """Whether this node's rights were reclaimed, or do not cover the overdraft."""
        return self.space.actor in self._read().get("abandoned", ()) or self.counter.rights + self.balance < 0

    # -- granting and using up ---------------------------------------------------------------------------------------

    def grant(self, units: int) -> None:
        with self._counted("granted", units):
            self.counter.increment(units)

    def take(self, units: int) -> None:
        """Use up ``units`` of this node's rights."""
        self.record_excess()
        with self._counted("taken", units):
            self.counter.decrement(units)

    def give_back(self, units: int) -> int:
        """Undo ``take`` for at most as many units as all nodes have taken. Returns how many."""
        if (taken := self._taken()) is not None:
            units = min(units, taken)
        if units:
            # Some takes are not in the total, so undoing them there would look like an excess.
            with self._counted("granted", units) if taken is None else self._counted("taken", -units):
                self.counter.increment(units)
        return units

    @property
    def _totals(self) -> Map:
        return self.space.map(TOTALS).map(self._key)

    @property
    def _has_totals(self) -> bool:
        """False for a quota that was begun without totals."""
        return self._key in self.space.map(TOTALS) or self._key not in self.space.live_keys()

    @contextmanager
    def _counted(self, total: str, units: int) -> Iterator[None]:
        has_totals = self._has_totals
        with self.space.transaction():
            yield
            if has_totals:
                counter = self._totals.counter(total)
                (counter.increment if units >= 0 else counter.decrement)(abs(units))

    def _taken(self) -> int | None:
        """The units that were taken and not given back. None: unknown, as the totals lack a change of the counter."""
        entries = self._read()
        taken = self._totals.counter("taken").value
        return taken + self._excess(entries) if self._are_totals_complete(entries) else None

    def _are_totals_complete(self, entries: dict[str, Any]) -> bool:
        granted, taken = (self._totals.counter(each).value for each in ("granted", "taken"))
        return self._has_totals and bool(granted - taken == self.counter.value - entries.get("reclaimed", 0))

    def _excess(self, entries: dict[str, Any]) -> int:
        """The units that were given back more than once, recorded or not."""
        booked = _recorded_excess(entries)
        seen = -self._totals.counter("taken").value
        return seen if seen > booked and self._are_totals_complete(entries) else booked

    @property
    def has_new_excess(self) -> bool:
        """Whether there is an excess that no node has recorded."""
        entries = self._read()
        return self._excess(entries) > _recorded_excess(entries)

    def record_excess(self) -> None:
        """Record a new excess. Several nodes may do that at once."""
        if self.has_new_excess:
            self._map.map("excess")[self.space.actor] = min(self._excess(self._read()), UNITS_MAX)

    # -- reservations ------------------------------------------------------------------------------------------------

    @property
    def reservations(self) -> dict[str, Reservation]:
        """The reservations of all nodes, by id."""
        return {id: Reservation(*fields) for id, fields in self._read().get("reserved", {}).items()}

    @property
    def unexpired_reservations(self) -> dict[str, Reservation]:
        expired = self._read().get("expired", ())
        return {id: reservation for id, reservation in self.reservations.items() if id not in expired}

    def reserve(self, id: str, reservation: Reservation) -> None:
        self._map.map("reserved")[id] = list(reservation)

    def expire(self, ids: Iterable[str]) -> None:
        """Allow any node to reclaim the units of these reservations."""
        with self.space.transaction():
            for id in ids:
                self._map.set("expired").add(id)

    def end_reservation(self, id: str) -> None:
        """Remove a reservation of this node, and repay what was reclaimed of it. Repeating this is harmless."""
        reservation = self.reservations.get(id)
        with self.space.transaction():
            if id in self._read().get("expired", ()):
                self._map.set("expired").discard(id)
            if reservation is not None:
                del self._map.map("reserved")[id]
                self._repay(min(reservation.units, self.counter.rights, -self.balance))

    # -- leases ------------------------------------------------------------------------------------------------------

    def grantors_of(self, actor: str) -> frozenset[NodeId]:
        """The members that ``actor`` has last named as its grantors. Without any, its share is no lease."""
        return frozenset(map(NodeId, self.space.map(LEASES).map(self._key).get(actor, ())))

    def name_grantors(self, members: Iterable[NodeId]) -> None:
        self.space.map(LEASES).map(self._key)[self.space.actor] = sorted(map(bytes, members))

    def marks_of(self, actor: str) -> list[str]:
        return [mark for mark in self._read().get("marks", ()) if mark.partition(" ")[0] == actor]

    def mark(self, actor: str, id: str) -> str:
        """Announce that this node waits for the lease of ``actor`` to end. Returns the mark."""
        mark = f"{actor} {id}"
        with self.space.transaction():
            self._map.set("marks").add(mark)
            if self.space.actor not in self.claimants:
                self.claim(False)  # so ``clock`` covers this log
        return mark

    def unmark(self, marks: Iterable[str]) -> None:
        with self.space.transaction():
            for mark in marks:
                self._map.set("marks").discard(mark)

    @property
    def escrows(self) -> dict[str, Escrow]:
        """The transfers to any node that wait for grantors, by id."""
        return {id: Escrow(*fields) for id, fields in self._read().get("escrow", {}).items()}

    @property
    def in_escrow(self) -> int:
        """The rights of this node that wait for grantors."""
        return sum(escrow.units for escrow in self.escrows.values() if escrow.actor == self.space.actor)

    def accept(self, id: str) -> None:
        """Write something after the transfer ``id``, so that a member with this node's writes has that too."""
        self._map.map("escrow")[id] = list(self.escrows[id])

    def end_escrow(self, id: str) -> None:
        """Free the units of a transfer to this node, and repay those that were reclaimed without knowing of it."""
        units = self.escrows[id].units
        with self.space.transaction():
            del self._map.map("escrow")[id]
            self._repay(min(units, self.counter.rights, -self.balance))

    # -- abandoned rights --------------------------------------------------------------------------------------------

    def abandon(self, actors: Iterable[str], *, revoke: bool) -> None:
        """Allow any node to reclaim the rights of ``actors``. ``revoke``: they belong to other nodes."""
        with self.space.transaction():
            for actor in actors:
                self._map.set("abandoned").add(actor)
                if revoke:
                    self._map.set("revoked").add(actor)

    @property
    def revoked(self) -> list[str]:
        """Actors that another node marked as abandoned, and whose own node has not seen that yet."""
        return list(self._read().get("revoked", ()))

    def acknowledge(self, actor: str) -> None:
        """This node has seen that the rights of its ``actor`` were revoked.

        Retiring does not close a log that is empty, so this node may still write as that actor. The actor then counts
        again, and repays what was reclaimed from it.
        """
        with self.space.transaction():
            self._map.set("revoked").discard(actor)
            if actor == self.space.actor:
                self._map.set("abandoned").discard(actor)
                self._repay(min(self.counter.rights, -self.balance))

    def reclaim(self) -> int:
        """Take a positive balance, and end this node's claim. Returns the units."""
        units = min(max(0, self.balance), UNITS_MAX)
        with self.space.transaction():
            self.claim(False)
            if units:
                self.counter.increment(units)
                self._map.counter("reclaimed").increment(units)
        return units

    def repay(self, units: int) -> None:
        """Give up ``units`` of this node's rights, to reduce an overdraft."""
        with self.space.transaction():
            self._repay(units)

    def _repay(self, units: int) -> None:
        if (units := min(units, UNITS_MAX)) > 0:
            self.counter.decrement(units)
            self._map.counter("reclaimed").decrement(units)

    @property
    def claimants(self) -> list[str]:
        """The actors that are reclaiming now, or were when their node failed."""
        return [actor for actor, is_claiming in self._read().get("claims", {}).items() if is_claiming]

    def claim(self, is_claiming: bool, actor: str | None = None) -> None:
        """Begin or end the claim of this node, or of its former ``actor``."""
        self._map.map("claims")[actor or self.space.actor] = is_claiming

    def clock(self, also: Iterable[str]) -> dict[str, int]:
        """How much this node has of the logs that decide the balance, and of those of the actors ``also``."""
        entries = self._read()
        clock = self.space.clock
        actors = (*entries.get("claims", ()), *entries.get("abandoned", ()), *also, self.space.actor)
        return {actor: clock[actor] for actor in actors if actor in clock}

    # -- units that were used up in rejected writes ------------------------------------------------------------------

    def charge(self, rejected: Iterable[Any]) -> None:
        """Record the units that this node used up in ``rejected``, the result of ``space.rejected_writes()``.

        This is idempotent.
        """
        used = Counter[str]()
        clock = self.space.clock
        for write in rejected:
            if write.seq <= clock.get(write.origin, 0):
                continue  # the other members accepted it after all
            if write.path == (self._key,) and write.act in ("grant", "regrant"):
                used[write.origin] -= write.fields["amount"]
            elif write.path == (LEDGERS, self._key, "reclaimed"):
                used[write.origin] += write.fields["amount"]  # reclaiming and repaying use nothing up
        charged = self._read().get("charged", {})
        with self.space.transaction():
            for actor in sorted({*used, *self.outdated_charges}):
                entry = [min(max(0, used[actor]), UNITS_MAX), clock.get(actor, 0)]
                if entry != charged.get(actor, [0, entry[1]]):
                    self._map.map("charged")[actor] = entry

    @property
    def outdated_charges(self) -> list[str]:
        """The actors of this node whose log has grown since they were charged: some of their writes count after all."""
        charged = self._read().get("charged", {})
        own = [each for each in charged if node_of(each) == node_of(self.space.actor)]
        return [each for each in own if charged[each][1] != self.space.clock.get(each, 0)]

    # -- hand-over ---------------------------------------------------------------------------------------------------

    def transfer(self, units: int, used: int, to: str, grantors: Collection[NodeId] = ()) -> None:
        """Move rights to the actor ``to``, which has to count ``used`` of them as used for one period.

        With ``grantors``, they stay in escrow until those know of the transfer.
        """
        actor = self.space.actor
        id = f"{actor} {self.space.clock.get(actor, 0)}"
        with self.space.transaction():
            if grantors:
                self._map.map("escrow")[id] = list(Escrow(to, units, sorted(map(bytes, grantors))))
            self.counter.transfer(units, to=to)
            if used:
                self._map.map("used").counter(to).increment(used)

    def take_used(self) -> int:
        """How many used rights this node was handed since the last call. The caller counts them from now on."""
        handed = self._read().get("used")
        units = min(int(handed.get(self.space.actor, 0)), UNITS_MAX) if handed else 0
        if units:
            self._map.map("used").counter(self.space.actor).decrement(units)
        return units


def _expired_units(entries: dict[str, Any]) -> int:
    """Count the units of expired reservations, except an abandoned actor's, which count among its rights."""
    reserved = entries.get("reserved", {})
    expired = (Reservation(*reserved[id]) for id in entries.get("expired", ()) if id in reserved)
    return sum(reservation.units for reservation in expired if reservation.actor not in entries.get("abandoned", ()))


def _recorded_excess(entries: dict[str, Any]) -> int:
    return int(max(entries.get("excess", {}).values(), default=0))
