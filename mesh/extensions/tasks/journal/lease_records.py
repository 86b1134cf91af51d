"""The locks that a task has held, by its journal. ``execution/leases`` has the rules of their replay."""

from dataclasses import dataclass, field
from typing import Literal, TypeAlias

from gossamer.mesh.extensions.tasks.journal.entries import Leased, LeaseEnded, LockMissed, QuotaBlockEnded, WriteResult
from gossamer.mesh.extensions.tasks.journal.operation_names import TIMER

LOST_LEASE = f"{TIMER}lease/"  # with a token, in ``clears``: its critical section has no results, and restarts
FAILED_BLOCK = f"{TIMER}failed block/"  # with a token, in ``clears``: the task failed while holding that lock

LockCall: TypeAlias = tuple[str, str, int]  # a lock, a step and a number, as in ``Leased``


@dataclass(slots=True)
class LeaseRecord:
    """One acquisition of a lock. The first fields are as in ``Leased``."""

    lock: str
    step: str
    number: int
    key: bytes
    token: int
    operations: dict[str, bool] = field(default_factory=dict)  # since the checkpoint, each with its ``is_direct``
    state: Literal["held", "released", "lost"] = "held"
    has_checkpoint: bool = False  # the last checkpoint is inside its critical section
    has_silent_owner: bool = False  # a former owner of the task may still believe that it holds the lock
    has_raised_loss: bool = False  # at the exit of its block
    is_retried: bool = False  # the task failed under this lock, and has done no new work under it since the retry
    writes: tuple[WriteResult, ...] = ()


@dataclass(slots=True)
class LeaseRecords:
    """The holds since the last checkpoint."""

    by_token: dict[int, LeaseRecord] = field(default_factory=dict)
    by_call: dict[LockCall, LeaseRecord] = field(default_factory=dict)
    misses: dict[LockCall, LockMissed] = field(default_factory=dict)
    tokens: dict[tuple[str, str], int] = field(default_factory=dict)  # by lock, and an operation that has a value
    ended_quota_blocks: set[QuotaBlockEnded] = field(default_factory=set)

    @property
    def is_held(self) -> bool:
        """Whether the task holds a distributed lock. It then needs an owner that renews the lease."""
        return any(record.state == "held" for record in self.by_call.values())

    @property
    def retried(self) -> list[LeaseRecord]:
        """The critical sections that a retry has yet to continue."""
        return [record for record in self.by_token.values() if record.is_retried]

    def add(self, entry: Leased) -> None:
        record = self.by_token.get(entry.token)
        if record is None:
            record = LeaseRecord(entry.lock, entry.step, entry.number, entry.key, entry.token)
            self._insert(record)
        if record.state == "released":
            record.state = "held"
            record.is_retried = False
            record.writes = ()
        if entry.operation:
            record.operations[entry.operation] = entry.is_direct
            if not entry.operation.startswith(TIMER):
                self.tokens[entry.lock, entry.operation] = entry.token

    def end(self, entry: LeaseEnded) -> None:
        record = self.by_token.get(entry.token)
        if record is not None:
            record.state = "lost" if entry.is_lost else "released"
            record.has_raised_loss = entry.is_raised
            record.writes = entry.writes
            if not entry.is_lost:
                record.is_retried = False

    def miss(self, entry: LockMissed) -> None:
        call = (entry.lock, entry.step, entry.number)
        self.misses[call] = entry
        if not entry.count:
            del self.misses[call]

    def on_retry(self, token: int) -> None:
        record = self.by_token.get(token)
        if record is not None:
            # A lease that was lost can be taken again too, if no other caller has asked for the lock.
            record.state = "released"
            record.has_raised_loss = False
            record.is_retried = True
            record.writes = ()

    def on_unrecorded_owner(self) -> None:
        """In format 3, an owner resumes critical sections under unrecorded leases, which look like other holders."""
        for record in list(self.by_token.values()):
            if record.state == "held" or record.is_retried:
                self.forget(record.token)

    def on_silent_owner(self) -> None:
        for record in self.by_token.values():
            record.has_silent_owner |= record.state == "held"

    def on_checkpoint(self) -> None:
        """A replay begins here, so an open critical section is the first of its lock."""
        held = [record for record in self.by_call.values() if record.state == "held"]
        self.by_token.clear()
        self.by_call.clear()
        self.misses.clear()
        self.ended_quota_blocks.clear()
        for record in held:
            record.number = 1
            record.has_checkpoint = True
            record.operations.clear()
            self._insert(record)

    def forget(self, token: int) -> list[str]:
        """Forget a lease, and return the operations that ran under it."""
        operations = []
        for (lock, operation), used in list(self.tokens.items()):
            if used == token:
                del self.tokens[lock, operation]
                operations.append(operation)
        self.by_token.pop(token, None)
        self.by_call = {call: record for call, record in self.by_call.items() if record.token != token}
        return operations

    def _insert(self, record: LeaseRecord) -> None:
        self.by_token[record.token] = record
        self.by_call[record.lock, record.step, record.number] = record
