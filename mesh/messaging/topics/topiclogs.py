"""All topic logs that a node remembers. They identify repeated and missing messages."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from itertools import islice
from typing import NamedTuple

from mesh.base.messages import Had
from mesh.messaging.topics.topiclog import TopicLog, run_of
from mesh.protocol.effects import Head, Slot
from mesh.state.intake.verifier import Pending
from mesh.transport.base import MILLISECOND, Env
from mesh.transport.frame import GENESIS
from mesh.transport.identity import NodeId

LIVES_MAX = 16  # logs of one node that are remembered: each start makes one, so nobody crowds the others out
ENDS_MAX = 16_384  # of evicted logs, the latest; about 300 bytes each
ENDS_SENT_MAX = 256  # of these to a new neighbour; about 50 bytes each


class _End(NamedTuple):
    seq: int
    shared: int
    since: int


class TopicLogs:
    """``logs_max`` of them, the most recently used, and of one node ``LIVES_MAX``; the own one always. Frames set aside
    in all of them weigh ``pending_frames_bytes_max`` at most. ``forget`` gets each before it is evicted.

    Of an evicted log the end is kept, since neighbours evict in another order, and would supply it again.
    """

    def __init__(
        self, env: Env, own: Slot, *, logs_max: int, pending_frames_bytes_max: int, forget: Callable[[TopicLog], None]
    ) -> None:  # fmt: skip
        self._env, self._logs_max, self._aside_bytes_max, self._forget = env, logs_max, pending_frames_bytes_max, forget
        self._lives: dict[NodeId, deque[Slot]] = {}  # each node's logs, the oldest first; not our own one
        self._ends: dict[Slot, _End] = {}  # the oldest first
        self._aside_bytes = 0
        self.own = TopicLog(own, env.mono())
        self._logs: dict[Slot, TopicLog] = {own: self.own}  # least recently used first

    def __iter__(self) -> Iterator[TopicLog]:
        return iter(self._logs.values())

    def __len__(self) -> int:
        return len(self._logs)

    def __contains__(self, slot: Slot) -> bool:
        return slot in self._logs

    def fill(self) -> tuple[int, int]:
        """The bytes of frames that wait for earlier ones, and their limit."""
        return self._aside_bytes, self._aside_bytes_max

    def get(self, slot: Slot) -> TopicLog | None:
        """The log of ``slot``, if it is remembered."""
        return self._logs.get(slot)

    def of(self, node: NodeId) -> list[TopicLog]:
        return [self._logs[slot] for slot in self._lives.get(node, ())]

    def use(self, slot: Slot) -> TopicLog:
        """The log of ``slot``, now the most recently used. A new one starts at 0, an evicted one at its end."""
        log = self._logs.pop(slot, None)
        if log is None:
            log = TopicLog(slot, self._env.mono())
            if (end := self._ends.pop(slot, None)) is not None:
                log.head, log.since = Head(end.seq, GENESIS), end.since
            lives = self._lives.get(slot.origin.node)
            if lives is not None and len(lives) >= LIVES_MAX:
                self._drop(min(lives, key=run_of))
            elif len(self._logs) >= self._logs_max:
                self._drop(next(each for each in self._logs if each != self.own.slot))
            self._lives.setdefault(slot.origin.node, deque()).append(slot)
        self._logs[slot] = log
        return log

    def renew(self, own: Slot) -> None:
        """The own log is another one from now on; the one before is as others' are."""
        self._lives.setdefault(own.origin.node, deque()).append(self.own.slot)
        self.own = self._logs[own] = TopicLog(own, self._env.mono())

    def _drop(self, slot: Slot) -> None:
        self._forget(self._logs[slot])
        log = self._logs.pop(slot)
        self.empty_aside(log)
        if log.head.seq:
            self.set_end(slot, log.head.seq, log.shared.seq, log.since)
        lives = self._lives[slot.origin.node]
        lives.remove(slot)
        if not lives:
            del self._lives[slot.origin.node]

    def end_of(self, slot: Slot, *, shared: bool = False) -> int:
        """The last sequence of an evicted log, or the last that the overlay had; 0 for any other log."""
        end = self._ends.get(slot)
        return 0 if end is None else end.shared if shared else end.seq

    def set_end(self, slot: Slot, seq: int, shared: int, since: int) -> None:
        self._ends[slot] = _End(seq, shared, since)
        if len(self._ends) > ENDS_MAX:
            del self._ends[next(iter(self._ends))]

    def latest_ends(self) -> list[Had]:
        now, latest = self._env.mono(), [*islice(reversed(self._ends.items()), ENDS_SENT_MAX)][::-1]
        return [Had(slot.origin, end.shared, (now - end.since) // MILLISECOND) for slot, end in latest if end.shared]

    # -- frames that came before those they follow ---------------------------------------------------------------------

    def set_aside(self, log: TopicLog, pending: Pending) -> None:
        """Keep it until its turn comes. Past the bound the newest of this log goes, or of any: nothing is lost by that
        yet, it is pulled again."""
        log.aside[pending.frame.first] = pending
        self._aside_bytes += len(pending.frame.raw)
        while self._aside_bytes > self._aside_bytes_max:
            crowded = log if log.aside else next(each for each in self if each.aside)
            self._take(crowded, max(crowded.aside))

    def next_aside(self, log: TopicLog) -> Pending | None:
        """The frame that is next in ``log``, or was, if it was set aside."""
        first = min(log.aside, default=log.head.seq + 2)
        return self._take(log, first) if first <= log.head.seq + 1 else None

    def empty_aside(self, log: TopicLog) -> list[Pending]:
        """All that was set aside of ``log``."""
        return [self._take(log, first) for first in list(log.aside)]

    def _take(self, log: TopicLog, first: int) -> Pending:
        pending = log.aside.pop(first)
        self._aside_bytes -= len(pending.frame.raw)
        return pending
