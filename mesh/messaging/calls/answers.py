"""Stores the answers to requests with an idempotency key on disk, so that a repeat after a restart gets the same one.

    answers  number (8 bytes)    sender, handler, key, expiry (wall clock, in ms), encoded answer, scope of the key

An answer is committed together with what its handler has written to this node's spaces since its last ``await``, and
is sent only after that commit. So those writes take effect once, whenever either node crashes. A handler that had not
finished when its node crashed has left no answer, and runs again for a repeat.
"""

from collections.abc import Callable
from functools import partial

import msgspec

from gossamer.mesh.messaging.calls.idempotency import IdempotencyTable, Slot, window_ns
from gossamer.mesh.messaging.content.metadata import KeyScope
from gossamer.mesh.messaging.durable.message import number_bytes
from gossamer.mesh.state.disk.journal import Journal, nothing
from gossamer.mesh.state.disk.other_records import Commit
from gossamer.transport.base import MILLISECOND, SECOND, Env, Storage, StorageFault, Timer
from gossamer.transport.identity import NodeId

ANSWERS = "answers"
# Forgotten answers are deleted from disk in batches: when there are DELETE_AT of them, or after DELETE_AFTER_NS. A
# restart before that loads them, and forgets them again.
DELETE_AT = 256
DELETE_AFTER_NS = SECOND

Done = Callable[[StorageFault | None], None]


class _Record(msgspec.Struct, array_like=True):
    sender: bytes
    handler: str
    key: str
    until: int
    body: bytes
    scope: KeyScope | None = None


class AnswerStore:
    """Persists the answers of the idempotency table ``once``. Without a ``storage``, they end with the process."""

    def __init__(self, env: Env, storage: Storage | None, journal: Journal, commit: Commit) -> None:
        self._env = env
        self._storage = storage
        self._journal = journal
        self._commit = commit  # adds records to the commit that holds the pending writes to spaces
        self._forgotten: list[int] = []  # the numbers of forgotten answers that are still on disk
        self._delete_timer: Timer | None = None
        self._is_closed = False
        self.once = IdempotencyTable()

    def load(self) -> None:
        """Load the stored answers. Raises ``StorageFault``."""
        if self._storage is None:
            return
        mono = self._env.mono()
        wall = self._env.now()
        for key, raw in self._storage.scan(ANSWERS, b""):
            record = _decode(raw)
            number = int.from_bytes(key, "big")
            # A clock that was set back must not extend the life of an answer beyond one window.
            left = min(record.until * MILLISECOND - wall, window_ns(record.scope))
            slot = NodeId(record.sender), record.handler, record.key
            self.once.restore(number, slot, record.body, mono + left, record.scope)
        self.once.expire(mono)
        self._schedule_delete()

    @property
    def fault(self) -> StorageFault | None:
        """Why no answer can be stored now, or None. A handler that ran meanwhile would run again for a repeat."""
        return self._journal.fault

    def keep(self, slot: Slot, body: bytes, done: Done) -> None:
        """Store an answer, and call ``done`` when it is on disk together with the handler's writes to spaces.

        If the commit fails, the answer is forgotten and ``done`` receives the fault.
        """
        number = self.once.keep(slot, body, self._env.mono())
        self._schedule_delete()
        if self._storage is None or self._journal.is_closed:  # the handler may have stopped this node
            done(None)
            return
        scope = self.once.scope_of(slot)
        until = max(0, self._env.now() + window_ns(scope)) // MILLISECOND
        sender, handler, key = slot
        record = _encode(_Record(bytes(sender), handler, key, until, body, scope))
        self._commit(
            [(ANSWERS, number_bytes(number), record)], [], saved=partial(done, None),
            lost=partial(self._on_lost, slot, done),
        )  # fmt: skip

    def commit_writes(self, lost: Callable[[StorageFault], None]) -> None:
        """Commit a handler's writes to spaces. Call ``lost`` if the commit fails and they are rolled back."""
        self._commit([], [], saved=nothing, lost=lost)

    def _on_lost(self, slot: Slot, done: Done, fault: StorageFault) -> None:
        self.once.forget(slot)
        self._schedule_delete()
        done(fault)

    def _schedule_delete(self) -> None:
        """Schedule the deletion of forgotten answers from disk."""
        forgotten = self.once.take_forgotten()
        if self._storage is None or not forgotten or self._is_closed:
            return  # the next start forgets again what is left on disk
        self._forgotten += forgotten
        if len(self._forgotten) >= DELETE_AT:
            self._delete()
        elif self._delete_timer is None:
            self._delete_timer = self._env.call_at(self._env.mono() + DELETE_AFTER_NS, self._delete)

    def _delete(self) -> None:
        self._cancel_timer()
        forgotten = self._forgotten
        self._forgotten = []
        deletes = [(ANSWERS, number_bytes(first), number_bytes(last + 1)) for first, last in _runs(sorted(forgotten))]
        self._journal.append([], deletes, saved=nothing)

    def close(self) -> None:
        """Schedule no further deletions."""
        self._is_closed = True
        self._cancel_timer()

    def _cancel_timer(self) -> None:
        if self._delete_timer is not None:
            self._delete_timer.cancel()
            self._delete_timer = None


def _runs(numbers: list[int]) -> list[tuple[int, int]]:
    """Group ascending numbers into consecutive ranges, and return the first and last number of each."""
    runs: list[tuple[int, int]] = []
    for number in numbers:
        if runs and number == runs[-1][1] + 1:
            runs[-1] = runs[-1][0], number
        else:
            runs.append((number, number))
    return runs


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Record).decode
