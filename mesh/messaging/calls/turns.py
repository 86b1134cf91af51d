"""Starts the handlers of each sender in order, and yields to the event loop between time slices.

asyncio runs all tasks that are ready before it reads a socket again. Hundreds of handlers that each block briefly would
thus keep the node silent until its links time out. So handlers begin only for a slice of time, and the others wait.

A request must not overtake the messages that wait only for this reason, since its caller may ask for their effects. It
does overtake those that wait in the backlog because the limit of running handlers is reached.
"""

import asyncio
from bisect import bisect_left

from gossamer.mesh.messaging.content.handler_tasks import SLICE_NS
from gossamer.mesh.messaging.content.shares import Shares
from gossamer.transport.base import Env
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import resolve_if_pending

# A position, and the serial number of the admission. They differ only for a message that has overtaken others.
type Rank = tuple[int, int]


class Turns:
    """Queues the handlers that have a task but have not started. ``held`` has the bytes of each sender's messages."""

    def __init__(self, env: Env, held: Shares) -> None:
        self._env = env
        self._held = held
        self._lines: dict[NodeId, list[Rank]] = {}  # sorted and not empty; the sender that was served last comes last
        self._waiting: dict[Rank, asyncio.Future[None]] = {}
        self._slice_ends: int | None = None  # set by the first handler of a slice
        self._is_wake_scheduled = False

    def add(self, sender: NodeId, rank: Rank) -> None:
        """Queue a handler that has a task, unless it is queued already."""
        line = self._lines.get(sender)
        if line is None:
            self._lines[sender] = [rank]
        elif line[-1] < rank:
            line.append(rank)
        elif line[at := bisect_left(line, rank)] != rank:
            line.insert(at, rank)

    def remove(self, sender: NodeId, rank: Rank) -> None:
        """Remove a handler from its sender's queue, if it is there."""
        line = self._lines.pop(sender, [])
        if rank in line:
            line.remove(rank)
        if line:
            self._lines[sender] = line
        elif not self._lines:
            self._slice_ends = None

    def try_begin(self, sender: NodeId, rank: Rank) -> bool:
        """Return whether the handler may begin now. If not, it has to ``wait``."""
        line = self._lines.get(sender)
        if line and line[0] < rank:
            return False
        if self._slice_ends is None:
            if line == [rank] and len(self._lines) == 1:  # the usual case: no other handler shares this turn
                del self._lines[sender]
                return True
            self._slice_ends = self._env.mono() + SLICE_NS
        elif self._env.mono() >= self._slice_ends and self._may_read_more(sender):
            return False
        self.remove(sender, rank)
        return True

    def _may_read_more(self, sender: NodeId) -> bool:
        """Whether to yield. Not yielding slows the sender, which is better than overflowing its backlog."""
        return self._held.of(sender) < self._held.share(sender) // 2

    async def wait(self, sender: NodeId, rank: Rank) -> None:
        """Return when ``try_begin`` has succeeded."""
        loop = asyncio.get_running_loop()
        self.add(sender, rank)
        try:
            while True:
                if not self._is_wake_scheduled:
                    self._is_wake_scheduled = True
                    self._env.call_at(self._env.mono(), self._wake)
                self._waiting[rank] = loop.create_future()
                await self._waiting[rank]
                if self.try_begin(sender, rank):
                    return
        except asyncio.CancelledError:
            self.remove(sender, rank)
            raise
        finally:
            del self._waiting[rank]

    def _wake(self) -> None:
        """Begin a new slice."""
        self._is_wake_scheduled = False
        self._slice_ends = None
        lines = self._lines
        self._lines = {}
        for sender, line in lines.items():
            # A task that was cancelled from outside before its first step must not hold up its queue. The other tasks
            # that are left out here take that step before those that are woken, and queue again.
            for rank in filter(self._waiting.__contains__, line):
                self.add(sender, rank)
                resolve_if_pending(self._waiting[rank])

    def is_waiting(self, rank: Rank) -> bool:
        return rank in self._waiting
