"""Keeps the messages of ``node.send`` in order when their route changes to another relay, or to a direct link.

A link keeps the order by itself, so numbering starts only when a message is relayed. The receiver waits briefly for a
missing number, longer if much data was in flight, and then continues without it.
"""

from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush

from msgspec import Struct, field

from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.messages import NumberedSend, Send
from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.base import MILLISECOND, SECOND, Env, Lane, Timer
from gossamer.transport.identity import NodeId

NUMBERED_NS = 30 * SECOND  # numbering ends when the last relayed message is this old: it has arrived or is lost (guess)
GAP_NS = SECOND  # how long a message waits for earlier ones, while none of them arrives (guess)
AHEAD_MS_MAX = 9000  # the longest extra wait for the data that was in flight before it (guess)
SERIES_MAX = 4096  # at each end; the least recently used is forgotten
BYTES_MAX = 32 << 20  # size of all queued messages (ten senders' windows); beyond that, gaps are not waited for
MESSAGE_EXTRA = 256  # bytes that a waiting message takes beside its body


class Numbering:
    """The sender's end. It numbers messages in one series for each receiver and priority."""

    def __init__(self, env: Env) -> None:
        self._env = env
        # By receiver, lane and urgency: the id of the series, its next number, and the time at which it ends.
        self.series: dict[tuple[NodeId, Lane, bool], tuple[int, int, int]] = {}

    def send(
        self,
        way: tuple[NodeId, Lane, bool],
        message: Send,
        queue: Callable[[Send], bool],
        *,
        is_relayed: bool,
        ahead_ms: int,
    ) -> bool:
        """Pass ``message`` to ``queue``, with a number if it needs one. A refused message uses up no number.

        ``way`` is the receiver, the lane and the urgency. ``ahead_ms`` estimates how long the earlier messages may take
        to arrive. The receiver waits that much longer at a gap.
        """
        now = self._env.mono()
        series, seq, until = self.series.pop(way, (0, 0, now))
        if until <= now:
            if not is_relayed:
                return queue(message)
            series = int.from_bytes(self._env.entropy(7), "big")
            seq = 0
        is_sent = queue(NumberedSend(message.body, message.about, series, seq, ahead_ms))
        if is_sent:
            seq += 1
            if is_relayed:
                until = now + NUMBERED_NS
        self.series[way] = (series, seq, until)
        if len(self.series) > SERIES_MAX:
            del self.series[next(iter(self.series))]
        return is_sent


class _Series(Struct):
    sender: NodeId
    progress_at: int  # when a message last arrived ahead of all that wait
    next: int = 0  # the number that can be delivered without waiting
    # A heap of (number, time by which the earlier messages are expected, body, metadata).
    waiting: list[tuple[int, int, bytes, bytes]] = field(default_factory=list)
    timer: Timer | None = None


class Resequencer:
    """The receiver's end. It calls ``handle`` with the sender, body and metadata of each message, in order."""

    def __init__(self, env: Env, handle: Callable[[NodeId, bytes, bytes], None], drop: Drops) -> None:
        self._env = env
        self._handle = handle
        self._drop = drop
        self._series: dict[tuple[NodeId, int], _Series] = {}
        self._bytes = 0
        self.handles: Handled = {NumberedSend: self._on_send}

    def _on_send(self, sender: NodeId, message: NumberedSend) -> None:
        key = (sender, message.series)
        now = self._env.mono()
        series = self._series.pop(key, None) or _Series(sender, now)
        self._series[key] = series  # at the end, as the most recently used
        if len(self._series) > SERIES_MAX:
            self._flush(self._series.pop(next(iter(self._series))))
        is_first = True
        if series.waiting:
            lowest_seq, _, _, _ = series.waiting[0]
            is_first = message.seq < lowest_seq
        expected_at = now + min(message.ahead_ms, AHEAD_MS_MAX) * MILLISECOND
        heappush(series.waiting, (message.seq, expected_at, message.body, message.about))
        self._bytes += len(message.body) + len(message.about) + MESSAGE_EXTRA
        if is_first and message.seq >= series.next:
            series.progress_at = now
        if is_first or self._is_due(series):
            self._release(series)

    def _due_at(self, series: _Series) -> int:
        seq, expected_at, _, _ = series.waiting[0]
        return self._env.mono() if seq <= series.next else max(expected_at, series.progress_at) + GAP_NS

    def _is_due(self, series: _Series) -> bool:
        return self._bytes > BYTES_MAX or self._due_at(series) <= self._env.mono()

    def _release(self, series: _Series) -> None:
        """Deliver one message that is due, and schedule the next. Deliver more only to get below the memory limit.

        Releasing a whole backlog at once could exceed the limit of running handlers.
        """
        while series.waiting and self._is_due(series):
            self._take(series)
            if self._bytes <= BYTES_MAX:
                break
        if series.timer is not None:
            series.timer.cancel()
            series.timer = None
        if series.waiting:
            series.timer = self._env.call_at(self._due_at(series), partial(self._release, series))

    def _take(self, series: _Series) -> None:
        seq, _, body, about = heappop(series.waiting)
        self._bytes -= len(body) + len(about) + MESSAGE_EXTRA
        # Its gap was given up and a later message was delivered, so delivering it now would break the order.
        if seq < series.next:
            self._drop(DropReason.OVERTAKEN)
        else:
            series.next = seq + 1
            self._handle(series.sender, body, about)

    def _flush(self, series: _Series) -> None:
        while series.waiting:
            self._take(series)
        self._release(series)

    def close(self) -> None:
        """Deliver all waiting messages, despite any gaps."""
        for series in self._series.values():
            self._flush(series)
