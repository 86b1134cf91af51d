"""``Backend``: linearizable keys with revisions, transactions, watches and leases. The model is etcd's API v3.

One counter, the revision, orders all changes. It is at least 1. A transaction that changes something raises it, and
all its changes have that revision. Keys and values are bytes, and keys sort as bytes do.
"""

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator
from typing import Literal

from msgspec import Struct

from gossamer.mesh.base.errors import ValueRefused

TIMEOUT_S = 5.0  # how long a call waits for a majority, by default; several elections fit into it
KEY_BYTES_MAX = 2048  # a name and a key of a program fit
TRANSACTION_BYTES_MAX = 224 << 10  # size of its keys and values, so that it fits into one message between members
OPERATIONS_MAX = 128  # in each of the three parts of a transaction; etcd's default
PAGE_ENTRIES_MAX = 1000


class StoredKey(Struct, frozen=True, array_like=True, gc=False):
    """A key and its value, with the revisions of its first and last put. ``lease`` is 0 if it has no lease."""

    key: bytes
    value: bytes
    created: int
    modified: int
    lease: int = 0


class Range(Struct, frozen=True, array_like=True, gc=False):
    """The keys from ``start`` (inclusive) to ``end`` (exclusive). Neither is empty."""

    start: bytes
    end: bytes

    @classmethod
    def of_key(cls, key: bytes) -> Range:
        return cls(key, key + b"\0")

    @classmethod
    def of_prefix(cls, prefix: bytes) -> Range:
        """The keys that begin with ``prefix``, which has a byte below 255."""
        stem = prefix.rstrip(b"\xff")
        return cls(prefix, stem[:-1] + bytes((stem[-1] + 1,)))

    def __contains__(self, key: bytes) -> bool:
        return self.start <= key < self.end


class Page(Struct, frozen=True, array_like=True):
    """The first entries of a range in the order of their keys, as they were at ``revision``. ``has_more``: further
    ones follow; ``entries`` is then not empty."""

    entries: tuple[StoredKey, ...]
    revision: int
    has_more: bool = False


class Compare(Struct, frozen=True, array_like=True, gc=False):
    """A condition: the ``field`` of the key's entry equals ``revision``. Both fields of an absent key are 0."""

    key: bytes
    field: Literal["created", "modified"]
    revision: int


class Put(Struct, frozen=True, array_like=True, gc=False, tag=0):
    """Set a key. With a ``lease`` it is deleted when that ends; a later put replaces the lease too."""

    key: bytes
    value: bytes
    lease: int = 0


class Delete(Struct, frozen=True, array_like=True, gc=False, tag=1):
    """Delete a key. If it is absent, nothing changes."""

    key: bytes


class Get(Struct, frozen=True, array_like=True, gc=False, tag=2):
    """Read a key, as the operations before it have left it."""

    key: bytes


class Transaction(Struct, frozen=True, array_like=True):
    """If all of ``compare`` hold, do ``then``, else ``otherwise``, in one step.

    ``id``, ``after``: see ``Backend.remembers_ids``.
    """

    compare: tuple[Compare, ...] = ()
    then: tuple[Put | Delete | Get, ...] = ()
    otherwise: tuple[Put | Delete | Get, ...] = ()
    id: bytes = b""
    after: int = 0

    def check(self) -> None:
        """Raise ``ValueRefused`` if it exceeds a limit, or a branch writes a key twice."""
        size = 0
        for part in self.compare, self.then, self.otherwise:
            if len(part) > OPERATIONS_MAX:
                raise refused(f"a transaction can have at most {OPERATIONS_MAX} conditions, and as many operations")
            written = set()
            for each in part:
                if not 0 < len(each.key) <= KEY_BYTES_MAX:
                    raise refused(f"a key must be 1 to {KEY_BYTES_MAX} bytes, got {len(each.key)}")
                size += len(each.key) + (len(each.value) if isinstance(each, Put) else 0)
                if isinstance(each, Put | Delete):
                    if each.key in written:
                        raise refused("a transaction can write each key at most once")
                    written.add(each.key)
        if size > TRANSACTION_BYTES_MAX:
            raise refused(
                f"a write must be at most {TRANSACTION_BYTES_MAX} bytes, got {size}: keep a large value in a blob"
            )


def refused(rule: str) -> ValueRefused:
    """The error for a key or a value that breaks ``rule``."""
    error = ValueRefused(f"{rule}. Nothing was written")
    error.rule = rule
    return error


class Outcome(Struct, frozen=True, array_like=True):
    """``succeeded``: all comparisons held. ``revision``: that of the store afterwards. ``found``: for each ``Get`` of
    the branch that ran, its entry or None. ``deleted``: how many keys it deleted."""

    succeeded: bool
    revision: int
    found: tuple[StoredKey | None, ...] = ()
    deleted: int = 0


class Event(Struct, frozen=True, array_like=True, gc=False):
    """``key`` was put at ``revision``, or deleted if ``value`` is None."""

    key: bytes
    value: bytes | None
    revision: int


class Changes(Struct, frozen=True, array_like=True):
    """All events of a range since the previous ``Changes``, up to and with ``revision``, in order. There may be
    none. The events of one revision are never split."""

    events: tuple[Event, ...]
    revision: int


class Backend(ABC):
    """A linearizable store. It belongs to one event loop, and any number of calls may run at once.

    Each call retries by itself for ``timeout`` seconds, as far as that is safe. Then it raises ``NoQuorum`` if it
    certainly had no effect, and ``OutcomeUnknown`` otherwise. A cancelled write may take effect too. Any call may raise
    ``ConsensusRefused``, and ``Closed`` after ``close``.

    ``remembers_ids``: a transaction that is repeated with the same ``id``, also through another member, has its effect
    once. Its ``after`` is a revision from before its first attempt. If the ids since then are no longer kept, it raises
    ``Compacted`` with a revision that will do. Other backends ignore both fields.
    """

    @property
    def remembers_ids(self) -> bool:
        """Whether transactions are deduplicated by their ``id``."""
        return False

    @abstractmethod
    async def read(
        self, keys: Range, *, limit: int = PAGE_ENTRIES_MAX, revision: int = 0, stale: bool = False, timeout: float
    ) -> Page:
        """At most ``limit`` entries, and fewer if they are large.

        ``revision``: that of an earlier page, to continue it; raises ``Compacted``. ``stale``: any voter may answer
        from its own copy, without a majority.
        """

    @abstractmethod
    async def transact(self, transaction: Transaction, *, timeout: float) -> Outcome:
        """Run it at most once. Raises what ``Transaction.check`` raises, ``ConsensusFull``, and ``LeaseLost`` for a put
        with a lease that does not exist; these change nothing."""

    @abstractmethod
    def watch(self, keys: Range, after: int, *, timeout: float) -> AsyncGenerator[Changes]:
        """Every change with a revision above ``after``, once and in order, also when voters fail. It never ends.

        It buffers a bounded amount for a slow reader, and raises ``Compacted`` if the next change is no longer kept.
        It raises ``NoQuorum`` when it has reached no majority for about ``timeout``.
        """

    @abstractmethod
    async def grant(self, lease: int, ttl_s: float, *, timeout: float) -> None:
        """Create the lease with this id, a random number from 1 to 2**63 - 1. Repeating it is harmless.

        Unless it is revoked, it lasts at least ``ttl_s`` from the start of the first call. Raises ``ConsensusFull``.
        """

    @abstractmethod
    async def keep_alive(self, lease: int, *, key: bytes = b"", timeout: float) -> None:
        """Renew it once: it then lasts at least its time to live from the start of this call. Raises ``LeaseLost``.

        ``key`` was put with this lease. Where other programs can delete keys, the lease is lost without it.
        """

    @abstractmethod
    async def revoke(self, lease: int, *, timeout: float) -> bool:
        """End it and delete its keys, in one revision. False: it had ended before."""

    async def break_lock(self, lease: int, key: bytes, *, timeout: float) -> bool:
        """``revoke`` the lease with which another caller has put ``key``. A member records that in its audit log."""
        return await self.revoke(lease, timeout=timeout)

    async def close(self) -> None:  # noqa: B027
        """Release connections. Leases stay until they expire."""
