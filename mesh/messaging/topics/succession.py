"""Orders the logs of one publisher: a new log waits while an earlier one is known to be incomplete.

A log id begins with the number of its publisher's run. An id without such a number is random, and has no order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from mesh.messaging.topics.topiclog import TOPICS, TopicLog, run_of
from mesh.messaging.topics.topiclogs import TopicLogs
from mesh.protocol.effects import Slot
from mesh.transport.base import MILLISECOND, SECOND, Env, Timer

WAIT_NS = 10 * SECOND  # as long as for missing direct messages; then the new log is read all the same
LOOK_NS = 20 * MILLISECOND


class Succession:
    """``lacking``: the logs of which neighbours have more. ``resume`` gets a log that has waited."""

    def __init__(self, env: Env, logs: TopicLogs, lacking: Iterable[Slot], resume: Callable[[TopicLog], None]) -> None:
        self._env, self._logs, self._lacking, self._resume = env, logs, lacking, resume
        self._waiting: dict[TopicLog, int] = {}  # until when
        self._timer: Timer | None = None

    def admits(self, log: TopicLog) -> bool:
        """Whether frames of ``log`` may be taken. If not, it waits from now on."""
        if not log.is_admitted and log not in self._waiting:
            if self._is_early(log.slot):
                node = log.slot.origin.node  # its logs stop waiting together, and so in order
                ends = (until for each, until in self._waiting.items() if each.slot.origin.startswith(node))
                self._waiting[log] = next(ends, self._env.mono() + WAIT_NS)
                self._look_later()
            else:
                log.is_admitted = True
        return log.is_admitted

    def _is_early(self, slot: Slot) -> bool:
        node, run = slot.origin.node, run_of(slot)
        if run <= 1:
            return False
        earlier = (each for each in self._logs.of(node) if run_of(each.slot) < run and not each.fork)
        return any(each.aside or each.offered > each.head.seq for each in earlier) or any(
            each.stream == TOPICS and each.origin.startswith(node) and run_of(each) < run for each in self._lacking
        )

    def _look_later(self) -> None:
        if self._timer is None and self._waiting:
            self._timer = self._env.call_at(self._env.mono() + LOOK_NS, self._look)

    def _look(self) -> None:
        self._timer = None
        for log in sorted(self._waiting, key=lambda each: each.slot):
            if self._logs.get(log.slot) is not log:
                del self._waiting[log]
            elif self._env.mono() >= self._waiting[log] or not self._is_early(log.slot):
                del self._waiting[log]
                log.is_admitted = True
                self._resume(log)
        self._look_later()

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
