"""Keeps a client's write from watches and live queries until it is on disk.

A client's write counts only once it is committed, since its call raises otherwise. But the document shows it at once,
and a commit that fails is undone by a rebuild. A watcher would see a record that never existed, and then its delete.

Later changes wait behind such a write, whoever has made them, so that each watch keeps its order.
"""

import asyncio
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Protocol

from gossamer.mesh.base.errors import Closed
from gossamer.mesh.state.replica.model.log import Log
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.transport.tasks import resolve_if_pending


class GatedWatch(Protocol):
    def _release(self, items: list[Any], undone: Collection[str]) -> None:
        """Queue the items that were held. ``undone`` has the actors whose writes among them were undone."""


@dataclass(slots=True)
class _ClientWrite:
    """A change that ends at ``seq``, and what waits for its commit. ``undone`` has the actors of earlier lost ones."""

    log: Log
    seq: int
    held: list[tuple[GatedWatch, Any]] = field(default_factory=list)
    waiters: list[asyncio.Future[None]] = field(default_factory=list)
    undone: set[str] = field(default_factory=set)


class CommitGate:
    """The writes of clients to one space that are neither committed nor undone, oldest first."""

    def __init__(self, state: SpaceState) -> None:
        self._state = state
        self._is_closed = False
        self.pending: deque[_ClientWrite] = deque()
        self.is_client_writing = False
        self.undo_count = 0  # what was read from the document before this changed may show an undone write

    @contextmanager
    def client_write(self) -> Iterator[None]:
        """Count the changes of this block as a client's. It must not await."""
        self.is_client_writing = True
        try:
            yield
        finally:
            self.is_client_writing = False

    def add(self, seq: int) -> None:
        """Note a client's change, before its events are emitted."""
        self.pending.append(_ClientWrite(self._state.own, seq))

    def hold(self, watch: GatedWatch, item: Any) -> None:
        """Keep an item until the ``pending`` writes have ended. There must be one."""
        self.pending[-1].held.append((watch, item))

    async def wait(self) -> None:
        """Wait until the writes that are pending now are committed or undone. Raises ``Closed``."""
        if not self.pending:
            return
        if not self._is_closed:
            ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self.pending[-1].waiters.append(ended)
            await ended
        if self._is_closed:
            raise Closed(f"space {self._state.title!r}")

    def review(self) -> None:
        """Release what no longer has to wait. Call it after a commit, and after the document was replaced."""
        while self.pending:
            write = self.pending[0]
            if write.log.saved.seq < write.seq:
                # The watches learn of an undo by comparing the two documents, which may take many turns.
                if self._state.doc._count(write.log.actor) >= write.seq or self._state.base.comparisons:
                    return
                self.undo_count += 1
                write.undone.add(write.log.actor)
                if len(self.pending) > 1:
                    self._join_all()
                    continue
            self._release(self.pending.popleft())

    def _join_all(self) -> None:
        """Let the latest write stand for all, so that a watch gets an undone change together with its reversal."""
        writes = list(self.pending)
        joined = _ClientWrite(writes[-1].log, writes[-1].seq)
        for write in writes:
            joined.held += write.held
            joined.waiters += write.waiters
            joined.undone |= write.undone
        self.pending = deque([joined])

    def _release(self, write: _ClientWrite) -> None:
        by_watch: dict[GatedWatch, list[Any]] = {}
        for watch, item in write.held:
            by_watch.setdefault(watch, []).append(item)
        for watch, items in by_watch.items():
            watch._release(items, write.undone)
        for waiter in write.waiters:
            resolve_if_pending(waiter)

    def close(self) -> None:
        self._is_closed = True
        for write in self.pending:
            for waiter in write.waiters:
                resolve_if_pending(waiter)
