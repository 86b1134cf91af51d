"""Keeps a publisher's topic messages in order across its restarts: a new log waits while an earlier one has gaps.

A publisher begins a new log at each start. Without this wait, its new messages could overtake those from before the
restart. A log id begins with the number of that start, or run. An id without such a number is random, and counts as
run 0.
"""

from collections.abc import Callable, Iterable

from gossamer.mesh.messaging.topics.topiclog import TOPICS, TopicLog, TopicLogs, run_of
from gossamer.mesh.protocol.effects import Slot
from gossamer.transport.base import MILLISECOND, SECOND, Env, Timer

WAIT_NS = 10 * SECOND  # as long as for missing direct messages; then the new log is read all the same
POLL_NS = 20 * MILLISECOND


class Succession:
    """Holds back a publisher's new log until its earlier logs are complete, for at most ``WAIT_NS``."""

    def __init__(self, env: Env, logs: TopicLogs, lacking: Iterable[Slot], resume: Callable[[TopicLog], None]) -> None:
        self._env = env
        self._logs = logs
        self._lacking = lacking  # a live view of the logs of which neighbours have more
        self._resume = resume  # receives a log whose wait has ended
        self._waiting: dict[TopicLog, int] = {}  # until when
        self._timer: Timer | None = None

    def admits(self, log: TopicLog) -> bool:
        """Whether frames of ``log`` may be taken. If not, it waits from now on."""
        if not log.is_admitted and log not in self._waiting:
            if self._is_early(log.slot):
                node = log.slot.origin.node  # its logs stop waiting together, and so in order
                ends = (until for other, until in self._waiting.items() if other.slot.origin.startswith(node))
                self._waiting[log] = next(ends, self._env.mono() + WAIT_NS)
                self._schedule_poll()
            else:
                log.is_admitted = True
        return log.is_admitted

    def _is_early(self, slot: Slot) -> bool:
        """Whether an earlier log of the same publisher is known to be incomplete."""
        node = slot.origin.node
        run = run_of(slot)
        if run <= 1:
            return False
        earlier = (log for log in self._logs.of(node) if run_of(log.slot) < run and not log.fork)
        if any(log.buffered or log.offered > log.head.seq for log in earlier):
            return True
        return any(
            other.stream == TOPICS and other.origin.startswith(node) and run_of(other) < run for other in self._lacking
        )

    def _schedule_poll(self) -> None:
        if self._timer is None and self._waiting:
            self._timer = self._env.call_at(self._env.mono() + POLL_NS, self._poll)

    def _poll(self) -> None:
        self._timer = None
        for log in sorted(self._waiting, key=lambda log: log.slot):
            if self._logs.get(log.slot) is not log:
                del self._waiting[log]
            elif self._env.mono() >= self._waiting[log] or not self._is_early(log.slot):
                del self._waiting[log]
                log.is_admitted = True
                self._resume(log)
        self._schedule_poll()

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
