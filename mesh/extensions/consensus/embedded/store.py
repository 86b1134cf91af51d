"""The replicated state: keys with revisions, leases, and recent changes.

It is deterministic. The same commands give the same results and the same snapshot on every voter, also on one that has
continued from a snapshot. It knows no time: ``machine.py`` decides when a lease is due.
"""

from bisect import bisect_left, insort
from collections import OrderedDict
from dataclasses import dataclass
from heapq import merge
from itertools import groupby
from typing import Self, assert_never

import msgspec
from msgspec import Struct

from gossamer.mesh.extensions.consensus.base.backend import (
    PAGE_ENTRIES_MAX,
    TRANSACTION_BYTES_MAX,
    Changes,
    Delete,
    Event,
    Get,
    Outcome,
    Page,
    Put,
    Range,
    StoredKey,
    Transaction,
)
from gossamer.mesh.extensions.consensus.embedded.history import Change, History
from gossamer.mesh.extensions.consensus.embedded.wire import (
    Checkpoint,
    Command,
    Expire,
    Grant,
    Refusal,
    Renew,
    Revoke,
    Transact,
    encode,
    encode_result,
)
from gossamer.mesh.extensions.consensus.group.machine import GENERATION_BITS

ENTRY_BYTES = 256  # the approximate memory overhead of a key or a cached result
FRAMING_BYTES = 40  # at most what an entry or an event adds to its key and value in a result
LEASE_KEYS_MAX = 64  # so that the events of its end fit into one result
NOT_RENEWABLE = -1  # instead of the number of renewals
GENERATION_SHIFT = 63 - GENERATION_BITS  # so one step has 2**40 revisions: 3 years at 10,000 writes a second


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """They decide the results of commands, so all voters must have the same."""

    keys_bytes_max: int = 64 << 20  # a snapshot is made in one piece; beyond it, a write that adds bytes is refused
    history_bytes_max: int = 16 << 20  # 20,000 small changes; a watch that is further behind raises ``Compacted``
    results_bytes_max: int = 4 << 20  # enough for 14,000 transactions with an id; an older one cannot be repeated
    leases_max: int = 10_000  # the leader looks at each when it is elected; further ones are refused


class LeaseState(Struct, array_like=True):
    """A lease. ``keys`` are deleted with it. Its holder has at most ``left_s`` unless it renews it."""

    ttl_s: float
    left_s: float
    renewals: int = 0
    keys: list[bytes] = []


class _Snapshot(Struct, array_like=True):
    revision: int
    entries: list[StoredKey]
    leases: dict[int, LeaseState]
    oldest: int
    changes: list[Change]
    forgotten: int
    results: list[tuple[bytes, int, bytes]]


class Store:
    """The key-value store of one voter. ``base/backend.py`` defines the meaning of its commands and queries."""

    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self.revision = 1
        self.leases: dict[int, LeaseState] = {}
        self.history = History(limits.history_bytes_max)
        self._entries: dict[bytes, StoredKey] = {}
        self._keys: list[bytes] = []  # sorted
        self._size = 0
        self._results: OrderedDict[bytes, tuple[int, bytes]] = OrderedDict()  # by id: revision and encoded result
        self._results_size = 0
        self._forgotten = 0  # the revision of the last result that was dropped

    # -- commands ----------------------------------------------------------------------------------------------------

    def apply(self, command: Command) -> bytes:
        """Carry out a command, and return its encoded result."""
        if isinstance(command, Transact):
            transaction = command.transaction
            return self._transact_once(transaction) if transaction.id else encode_result(self._transact(transaction))
        lease = self.leases.get(command.lease)
        match command:
            case Grant() if lease is None and len(self.leases) >= self.limits.leases_max:
                return encode_result(Refusal("leases", f"the voters are at their limit of {len(self.leases)} leases"))
            case Grant():
                self.leases.setdefault(command.lease, LeaseState(command.ttl_s, command.ttl_s))
            case Renew():
                if lease is None or lease.renewals == NOT_RENEWABLE:
                    return encode_result(Refusal("lease"))
                lease.renewals += 1
                lease.left_s = lease.ttl_s
            case Checkpoint():
                if lease is not None and command.renewals == lease.renewals:
                    lease.left_s = min(lease.left_s, command.left_s)
            case Revoke() if lease is None:
                return encode_result(False)
            case Revoke() | Expire():
                if lease is not None and (isinstance(command, Revoke) or command.renewals == lease.renewals):
                    self.revision += bool(lease.keys)
                    for key in sorted(lease.keys):
                        self._write(key, None)
                    del self.leases[command.lease]
            case _:
                assert_never(command)
        return encode_result(True)

    def _transact_once(self, transaction: Transaction) -> bytes:
        if (known := self._results.get(transaction.id)) is not None:
            return known[1]
        # Each result below gets a revision of its own, which is above ``after``. So if none above ``after`` was
        # dropped, this transaction has not run yet.
        if transaction.after < self._forgotten:
            return encode_result(Refusal("compacted", after=transaction.after, oldest=self.revision))
        before = self.revision
        result = encode_result(self._transact(transaction))
        self.revision = before + 1
        self._results[transaction.id] = self.revision, result
        self._results_size += ENTRY_BYTES + len(result)
        while self._results_size > self.limits.results_bytes_max:
            self._forgotten, dropped = self._results.popitem(last=False)[1]
            self._results_size -= ENTRY_BYTES + len(dropped)
        return result

    def _transact(self, transaction: Transaction) -> Outcome | Refusal:
        """Plan all writes first, so that a refusal changes nothing."""
        entries = self._entries
        revision = self.revision + 1
        succeeded = all(getattr(entries.get(it.key), it.field, 0) == it.revision for it in transaction.compare)
        writes: dict[bytes, StoredKey | None] = {}
        found: list[StoredKey | None] = []
        growth = 0
        for operation in transaction.then if succeeded else transaction.otherwise:
            old = writes.get(operation.key, entries.get(operation.key))
            match operation:
                case Put(key, value, lease):
                    if lease and (refusal := self._check_lease(lease, key, writes)):
                        return refusal
                    writes[key] = new = StoredKey(key, value, old.created if old else revision, revision, lease)
                    growth += _size(new) - _size(old)
                case Delete(key) if old is not None:
                    writes[key] = None
                    growth -= _size(old)
                case Get():
                    found.append(old)
        if growth > 0 and self._size + growth > self.limits.keys_bytes_max:
            return Refusal("full", f"the keys would exceed the limit of {self.limits.keys_bytes_max} bytes")
        if sum(len(each.key) + len(each.value) for each in found if each) > TRANSACTION_BYTES_MAX:
            return Refusal("size", f"a transaction can read at most {TRANSACTION_BYTES_MAX} bytes")
        self.revision += bool(writes)
        for key, entry in writes.items():
            self._write(key, entry)
        return Outcome(succeeded, self.revision, tuple(found), sum(each is None for each in writes.values()))

    def _check_lease(self, lease: int, key: bytes, writes: dict[bytes, StoredKey | None]) -> Refusal | None:
        if (state := self.leases.get(lease)) is None:
            return Refusal("lease")
        if len({key, *state.keys, *(it.key for it in writes.values() if it and it.lease == lease)}) > LEASE_KEYS_MAX:
            return Refusal("size", f"a lease can have at most {LEASE_KEYS_MAX} keys")
        return None

    def _write(self, key: bytes, entry: StoredKey | None) -> None:
        old = self._entries.get(key)
        if old is not None and old.lease:
            self.leases[old.lease].keys.remove(key)
        if entry is None:
            del self._entries[key], self._keys[bisect_left(self._keys, key)]
        else:
            self._entries[key] = entry
            if old is None:
                insort(self._keys, key)
            if entry.lease:
                self.leases[entry.lease].keys.append(key)
        self._size += _size(entry) - _size(old)
        self.history.append(Change(Event(key, None if entry is None else entry.value, self.revision), old))

    def advance(self, generation: int) -> None:
        """Continue above all revisions of earlier generations, of which this state may have missed some.

        Watches and repeated transactions cannot continue across that gap. Leases run out, since their tokens may be
        lower than ones that were given out in it.
        """
        self.revision = self._forgotten = max(self.revision + 1, generation << GENERATION_SHIFT)
        self.history = History(self.limits.history_bytes_max, self.revision)
        self._results.clear()
        self._results_size = 0
        for each in self.leases.values():
            each.renewals = NOT_RENEWABLE
            each.left_s = each.ttl_s  # its last renewal may be among the missed ones

    # -- queries -----------------------------------------------------------------------------------------------------

    def read(self, keys: Range, limit: int, revision: int = 0) -> Page | Refusal:
        """The first entries of ``keys`` at ``revision``, which is not in the future. 0 means now."""
        revision = revision or self.revision
        if revision < self.history.oldest:
            return Refusal("compacted", after=revision, oldest=self.history.oldest)
        former: dict[bytes, StoredKey | None] = {}
        for change in self.history.after(revision):
            if change.event.key in keys:
                former.setdefault(change.event.key, change.previous)
        places = range(bisect_left(self._keys, keys.start), bisect_left(self._keys, keys.end))
        entries: list[StoredKey] = []
        size = 0
        for key, _ in groupby(merge(map(self._keys.__getitem__, places), sorted(former))):
            if (entry := former[key] if key in former else self._entries[key]) is not None:
                size += FRAMING_BYTES + len(key) + len(entry.value)
                if entries and (len(entries) >= min(limit, PAGE_ENTRIES_MAX) or size > TRANSACTION_BYTES_MAX):
                    return Page(tuple(entries), revision, has_more=True)
                entries.append(entry)
        return Page(tuple(entries), revision)

    def changes(self, keys: Range, after: int) -> Changes | Refusal:
        """The events of ``keys`` after that revision, as many whole revisions as fit into one result."""
        if after < self.history.oldest:
            return Refusal("compacted", after=after, oldest=self.history.oldest)
        events: list[Event] = []
        size = 0
        matching = (each.event for each in self.history.after(after) if each.event.key in keys)
        for revision, group in groupby(matching, lambda each: each.revision):
            more = [*group]
            size += sum(FRAMING_BYTES + len(each.key) + len(each.value or b"") for each in more)
            if events and size > TRANSACTION_BYTES_MAX:
                return Changes(tuple(events), revision - 1)
            events += more
        return Changes(tuple(events), max(after, self.revision))

    # -- snapshots ---------------------------------------------------------------------------------------------------

    def snapshot(self) -> bytes:
        """The whole state. It includes the history, so that a watch can continue at any voter."""
        entries = [self._entries[key] for key in self._keys]
        history = self.history
        results = [(id, *each) for id, each in self._results.items()]
        return encode(
            _Snapshot(self.revision, entries, self.leases, history.oldest, history.changes, self._forgotten, results)
        )

    @classmethod
    def restored(cls, snapshot: bytes, limits: Limits) -> Self:
        """The reverse of ``snapshot``."""
        store = cls(limits)
        state = msgspec.msgpack.decode(snapshot, type=_Snapshot)
        store.revision = state.revision
        store.leases = state.leases
        store._forgotten = state.forgotten
        store.history = History(limits.history_bytes_max, state.oldest, state.changes)
        store._entries = {each.key: each for each in state.entries}
        store._keys = [*store._entries]
        store._size = sum(map(_size, state.entries))
        store._results = OrderedDict((id, (revision, result)) for id, revision, result in state.results)
        store._results_size = sum(ENTRY_BYTES + len(result) for _, _, result in state.results)
        return store


def _size(entry: StoredKey | None) -> int:
    """Return the bytes that count towards the limit. Leased keys count 0, so that a full store still grants locks."""
    return 0 if entry is None or entry.lease else ENTRY_BYTES + len(entry.key) + len(entry.value)
