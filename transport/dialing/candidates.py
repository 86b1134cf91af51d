"""The dialer's address book: the nodes that it could connect to, and the last result at each of their addresses.

Addresses come from unauthenticated sources such as multicast, so both the table and each of its entries are bounded.

A round is one pass through the addresses of a candidate. A hint is an address that discovery or a peer has
reported. A dial is crossed if another connection between the same two nodes has won (``dialer.py``).
"""

from collections.abc import Iterable, Iterator
from typing import Any, TypeAlias

from msgspec import Struct, field

from gossamer.transport.base import SECOND, Timer
from gossamer.transport.identity import NodeId

ADDRESSES_MAX = 16  # addresses of one candidate: a multi-homed host has fewer

Key: TypeAlias = NodeId | str  # a node, or an address of which nothing else is known


class AddressRecord(Struct):
    """One address of a candidate, and the result of the last attempt to connect to it."""

    address: str
    outcome: str = ""  # "" before the first attempt, "linked", "crossed", a ``DialFault`` or a refusal's reason
    detail: str = ""
    at_ns: int = 0  # the time of ``outcome``
    linked_ns: int = -1  # when a link to or from this host last came up, or -1
    barred_until_ns: int = 0  # it is not dialed until then, after a refusal that a retry cannot change
    generation: int = 0  # the candidate's generation when this address was last added; higher is more recent

    @property
    def is_failed(self) -> bool:
        """Whether the last attempt failed."""
        return self.outcome not in ("", "linked", "crossed")


class Candidate(Struct, eq=False):
    """A node that can be dialed. If ``node`` is None, it is a single address at which any node may answer."""

    node: NodeId | None
    sources: dict[str, None] = field(default_factory=dict)
    addresses: dict[str, AddressRecord] = field(default_factory=dict)
    is_wanted: bool = False  # the overlay asks for a link, so it is retried without limit
    is_demanded: bool = False  # a message waits for a link, so it is tried once
    is_lasting: bool = False  # it is from the bootstrap list or the last-known peers, and retried without limit
    is_proven: bool = False  # it has had a link, and is retried without limit
    # It has refused a dial as "crossed". If its own connection does not arrive, the next dial overrides that refusal.
    insist: bool = False
    resolved: NodeId | None = None  # the node that last answered a dial
    was_deferred: bool = False  # its dial was already postponed once in a burst of hints
    failures: int = 0  # consecutive failed rounds
    short_lives: int = 0  # consecutive links that closed soon after they came up
    second_looks: int = 0  # quick retries that are left before a failure is reported
    ignores_hints_until_ns: int = 0  # set after it was evicted or banned
    next_ns: int | None = None  # when the next round starts
    ended_ns: int = -(1 << 62)  # when the last round ended
    timer: Timer | None = None  # for ``next_ns``
    generation: int = 0  # counts the calls of ``add``

    @property
    def key(self) -> Key:
        return next(iter(self.addresses)) if self.node is None else self.node

    @property
    def is_seed(self) -> bool:
        """Whether this is an address that was given to join, and a node of the mesh has answered there."""
        return self.node is None and self.is_lasting and self.resolved is not None

    @property
    def is_speculative(self) -> bool:
        """Whether this is a known node to which neither the overlay nor a message needs a link."""
        return self.node is not None and not (self.is_wanted or self.is_demanded)

    def add(self, addresses: tuple[str, ...]) -> list[str]:
        """Remember ``addresses``, which are given best first, and return the new ones."""
        given = list(dict.fromkeys(addresses[:ADDRESSES_MAX]))
        fresh = [address for address in given if address not in self.addresses]
        self.generation += 1
        for address in given:
            if address not in self.addresses:
                if len(self.addresses) >= ADDRESSES_MAX:
                    self._evict_address(keep=given)
                self.addresses[address] = AddressRecord(address)
            self.addresses[address].generation = self.generation
        return fresh

    def _evict_address(self, keep: list[str]) -> None:
        """Forget the oldest address that failed, or the oldest of all if none has."""
        others = [record for record in self.addresses.values() if record.address not in keep]
        worst = min(others, key=lambda record: (not record.is_failed, record.generation))
        del self.addresses[worst.address]

    def dial_order(self, now_ns: int) -> list[str]:
        """Return the addresses that are not barred. Those that failed come last, and recent ones before older ones."""
        usable = [record for record in self.addresses.values() if record.barred_until_ns <= now_ns]
        usable.sort(key=lambda record: (record.is_failed, -record.generation))
        return [record.address for record in usable]

    def last_linked(self) -> list[str]:
        """Return the addresses of the host of the last link. There are several if several of its ports are known."""
        last_ns = max((record.linked_ns for record in self.addresses.values()), default=-1)
        if last_ns < 0:
            return []
        return [record.address for record in self.addresses.values() if record.linked_ns == last_ns]

    def note(self, address: str, outcome: str, detail: str, now_ns: int) -> None:
        """Record the result of an attempt at ``address``."""
        record = self.addresses.get(address)
        if record is not None:
            record.outcome = outcome
            record.detail = detail
            record.at_ns = now_ns

    def linked(self, addresses: Iterable[str], now_ns: int) -> None:
        """Record that a link to or from these addresses has come up."""
        for address in addresses:
            if address in self.addresses:
                self.addresses[address].linked_ns = now_ns

    def explain(self, now_ns: int) -> dict[str, Any]:
        """Return its state as plain values, for ``node.explain()`` and ``gossamer doctor``."""
        return {
            "node": None if self.node is None else str(self.node),
            "sources": list(self.sources),
            "wanted": self.is_wanted,
            "resolved": None if self.resolved is None else str(self.resolved),
            "failures": self.failures,
            "next_try_s": None if self.next_ns is None else max(0.0, (self.next_ns - now_ns) / SECOND),
            "addresses": [
                {
                    "address": record.address,
                    "outcome": record.outcome or "not tried",
                    "detail": record.detail,
                    "age_s": (now_ns - record.at_ns) / SECOND if record.outcome else None,
                    "barred_s": max(0.0, (record.barred_until_ns - now_ns) / SECOND),
                }
                for record in self.addresses.values()
            ],
        }


class CandidateTable:
    """Holds at most ``size_max`` candidates. One that the overlay wants is never evicted."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._table: dict[Key, Candidate] = {}
        self.dropped = 0  # candidates that were evicted or rejected because the table was full

    def get(self, key: Key) -> Candidate | None:
        return self._table.get(key)

    def __iter__(self) -> Iterator[Candidate]:
        return iter(list(self._table.values()))

    def __len__(self) -> int:
        return len(self._table)

    def add(self, candidate: Candidate) -> Candidate | None:
        """Insert a new candidate. If the table is full, return the one that was dropped, which may be the new one."""
        evicted = None
        if len(self._table) >= self._size_max:
            self.dropped += 1
            evicted = self._least_useful(may_be_lasting=candidate.is_wanted)
            if evicted is None:
                return candidate
            self.remove(evicted)
        self._table[candidate.key] = candidate
        return evicted

    def _least_useful(self, *, may_be_lasting: bool) -> Candidate | None:
        """Choose what to evict. Hints that never led to a link go first, so that a flood of them displaces itself."""
        unwanted = [candidate for candidate in self._table.values() if not candidate.is_wanted]
        hints = [candidate for candidate in unwanted if not candidate.is_lasting]
        for candidate in hints:
            if not candidate.is_proven:
                return candidate
        if hints:
            return hints[0]
        if unwanted and may_be_lasting:
            return unwanted[0]
        return None

    def remove(self, candidate: Candidate) -> None:
        self._table.pop(candidate.key, None)
