"""Commits other components' database rows in the same transaction as the pending writes to spaces (CRDT state).

A durable message is marked as handled in this way, so that a crash keeps both the mark and its handler's writes, or
neither.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from gossamer.mesh.state.disk.journal import Journal, nothing
from gossamer.transport.base import Env, KeyRange, Put, StorageFault, Timer

ENTRIES_MAX = 128  # with this many waiting entries, the commit begins at once


class Commit(Protocol):
    """The signature of ``Batch.add``."""

    def __call__(
        self,
        puts: Sequence[Put],
        deletes: Sequence[KeyRange],
        *,
        saved: Callable[[], None],
        lost: Callable[[StorageFault], None],
    ) -> None: ...


class _WaitingRecords(NamedTuple):
    """Records that wait for the next commit, and the callbacks for its outcome."""

    puts: Sequence[Put]
    deletes: Sequence[KeyRange]
    saved: Callable[[], None]
    lost: Callable[[StorageFault], None]


class Batch:
    """Collects records for one turn of the event loop. ``seal_all`` signs the pending writes of all spaces."""

    def __init__(self, env: Env, journal: Journal, seal_all: Callable[[], None]) -> None:
        self._env = env
        self._journal = journal
        self._seal_all = seal_all
        self._waiting: list[_WaitingRecords] = []
        self._timer: Timer | None = None

    def add(
        self,
        puts: Sequence[Put],
        deletes: Sequence[KeyRange],
        *,
        saved: Callable[[], None],
        lost: Callable[[StorageFault], None],
    ) -> None:
        """Commit ``puts`` atomically with the pending writes of all spaces, and call ``saved`` or ``lost``.

        The commit begins in the next turn of the event loop, or sooner if a frame (a batch of writes) is signed.
        ``deletes`` are committed separately, before it.
        """
        self._waiting.append(_WaitingRecords(puts, deletes, saved, lost))
        if len(self._waiting) >= ENTRIES_MAX:
            self.commit()
        elif self._timer is None:
            self._timer = self._env.call_at(self._env.mono(), self.commit)

    def commit(self) -> None:
        """Sign the pending writes, and commit them with the waiting records.

        It is called before any frame is signed, so that no write reaches the disk without a record that belongs to it.
        """
        entries = self._waiting
        self._waiting = []
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not entries:
            return
        if deletes := [key_range for entry in entries for key_range in entry.deletes]:
            self._journal.append([], deletes, saved=nothing)

        def saved() -> None:
            for entry in entries:
                entry.saved()

        def lost(fault: StorageFault) -> None:
            for entry in entries:
                entry.lost(fault)

        with self._journal.together():
            self._seal_all()
            self._journal.append([put for entry in entries for put in entry.puts], saved=saved, lost=lost)
