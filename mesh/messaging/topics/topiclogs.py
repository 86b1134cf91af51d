"""All topic logs that a node remembers. They identify repeated and missing messages."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator

from mesh.messaging.topics.topiclog import TopicLog
from mesh.protocol.effects import Slot
from mesh.state.intake.verifier import Pending
from mesh.transport.base import Env
from mesh.transport.identity import NodeId

LIVES_MAX = 16  # logs of one node that are remembered: each start makes one, so nobody crowds the others out


class TopicLogs:
    """``logs_max`` of them, the most recently used, and of one node ``LIVES_MAX``; the own one always. Frames set aside
    in all of them weigh ``pending_frames_bytes_max`` at most. ``forget`` hears of each that is remembered no longer."""

    def __init__(
        self, env: Env, own: Slot, *, logs_max: int, pending_frames_bytes_max: int, forget: Callable[[Slot], None]
    ) -> None:  # fmt: skip
        self._env, self._logs_max, self._aside_bytes_max, self._forget = env, logs_max, pending_frames_bytes_max, forget
        self._lives: dict[NodeId, deque[Slot]] = {}  # each node's logs, the oldest first; not our own one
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

    def use(self, slot: Slot) -> TopicLog:
        """The log of ``slot``, now the most recently used. One that is new starts at its beginning."""
        log = self._logs.pop(slot, None)
        if log is None:
            log = TopicLog(slot, self._env.mono())
            lives = self._lives.get(slot.origin.node)
            if lives is not None and len(lives) >= LIVES_MAX:
                self._drop(lives[0])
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
        """Remember nothing more of ``slot``."""
        self.empty_aside(self._logs.pop(slot))
        lives = self._lives[slot.origin.node]
        lives.remove(slot)
        if not lives:
            del self._lives[slot.origin.node]
        self._forget(slot)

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
