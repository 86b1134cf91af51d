"""Deletes obsolete database records in the background, a few at a time, so that other commits do not wait."""

from collections.abc import Sequence

from gossamer.mesh.state.disk.journal import ENTRY_OVERHEAD_BYTES, Journal
from gossamer.transport.base import SECOND, Env, KeyRange, Storage, StorageFault, Thread

SWEPT_BYTES = 1 << 20  # roughly the most that one commit deletes
AGAIN_NS = 15 * SECOND  # after a failed commit


class Sweeper:
    """Deletes for all spaces of a node. If the node stops first, its next start finds the remaining records."""

    def __init__(self, env: Env, storage: Storage, journal: Journal) -> None:
        self._env = env
        self._storage = storage
        self._journal = journal
        self._ranges: list[KeyRange] = []
        self._is_sweeping = False
        self.is_stopping = False  # each range then gets only one more commit, so that the stop stays short

    @property
    def is_idle(self) -> bool:
        return not self._ranges

    def sweep(self, ranges: Sequence[KeyRange]) -> None:
        """Delete these ranges of keys. They must not be written again, since this bypasses the journal's order."""
        self._ranges += ranges
        if self._ranges and not self._is_sweeping:
            self._is_sweeping = True
            self._next()

    def _next(self) -> None:
        ranges = tuple(self._ranges)
        storage = self._storage
        if self._journal.is_closed:
            return

        def done(left: Sequence[KeyRange] | BaseException) -> None:
            if isinstance(left, StorageFault):
                self._env.call_at(self._env.mono() + AGAIN_NS, self._next)
                return
            if isinstance(left, BaseException):
                self._is_sweeping = False
                raise left
            self._ranges[: len(ranges)] = () if self.is_stopping else left
            if self._ranges:
                self._next()
            else:
                self._is_sweeping = False

        self._env.offload(lambda: _remove_some(storage, ranges), done, Thread.DISK)


def _remove_some(storage: Storage, ranges: Sequence[KeyRange]) -> Sequence[KeyRange]:
    """Delete the first records in ``ranges``, and return the ranges that are left."""
    size = 0
    with storage.reader() as disk:
        for number, (table, first, after) in enumerate(ranges):
            for key, value in disk.scan(table, first, after):
                size += len(value) + ENTRY_OVERHEAD_BYTES
                if size >= SWEPT_BYTES:
                    storage.commit([], [*ranges[:number], (table, first, key + b"\0")])
                    return [(table, key + b"\0", after), *ranges[number + 1 :]]
    storage.commit([], ranges)
    return ()
