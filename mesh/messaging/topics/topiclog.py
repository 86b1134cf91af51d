"""Tracks how far each publisher's log was received, which identifies repeated and missing messages.

A new node should receive what was published since it joined. So it needs the head that each log had at that time, and a
log keeps a few timestamped samples of its recent heads. Only durations are sent, so no clocks are compared.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from gossamer.mesh.base.messages import ENTRIES_MAX, Evidence, Had, Past
from gossamer.mesh.protocol.effects import TRANSIENT, Head, Slot
from gossamer.mesh.state.intake.verifier import Pending
from gossamer.transport.base import MILLISECOND, SECOND, Env
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.frame import GENESIS
from gossamer.transport.identity import LOG_BYTES, NodeId

TOPICS = TRANSIENT + "topics"
# A node counts as new for this time after its first link. It skips older messages without counting them as missed.
JOINING_NS = 2 * SECOND
# A log id begins with the number of its publisher's start, or run. The rest is random, since a node that is restored
# from a backup repeats numbers.
RUN_BYTES = 4
RUNS_MAX = 1 << 24  # a higher number is taken for a random id
RECENT = 8  # heads of a log that are kept, to detect a fork by comparing them with those of neighbours
LIVES_MAX = 16  # logs of one node; each start creates one, and a node that restarts often must not evict the others
ENDS_MAX = 16_384  # of evicted logs, the latest; about 300 bytes each
ENDS_SENT_MAX = 256  # of these to a new neighbour; about 50 bytes each
_MARK_NS = 250 * MILLISECOND  # between marks; a new node may receive messages that are this much older


def new_log_id(env: Env, run: int) -> bytes:
    """Return a random id that begins with the number of the run."""
    return (run % RUNS_MAX).to_bytes(RUN_BYTES, "big") + env.entropy(LOG_BYTES)[RUN_BYTES:]


def run_of(slot: Slot) -> int:
    """Return the run of the publisher in which the log began, or 0 if its id is random."""
    run = int.from_bytes(slot.origin.log[:RUN_BYTES], "big")
    return run if run < RUNS_MAX else 0


class TopicLog:
    """How far this node has received the messages of one origin. The frames themselves are in the ``Window``."""

    __slots__ = (
        "_marks",
        "ask_at",
        "asked",
        "begins",
        "buffered",
        "clock_offset",
        "fork",
        "head",
        "is_admitted",
        "more_after",
        "offered",
        "proof",
        "recent",
        "shared",
        "since",
        "slot",
        "spent",
    )  # fmt: skip

    def __init__(self, slot: Slot, since: int) -> None:
        self.slot = slot
        self.head = Head(0, GENESIS)  # after a gap the hash is GENESIS too, and any frame may follow
        self.shared = self.head  # as the overlay knows it; the frames beyond were sent directly
        self.offered = 0  # the last sequence that the publisher has offered directly
        self.clock_offset = 0  # the publisher's monotonic clock minus this node's
        self.more_after = 0  # fetch the next batch when the head reaches this; 0: there is none
        self.ask_at = 0  # the earliest time at which to ask for an offer again
        self.buffered: dict[int, Pending] = {}  # frames that wait for earlier ones, by first sequence
        self.is_admitted = False  # it no longer waits for earlier logs (``succession.py``)
        self.begins = 0  # the first sequence of the frame at the head; 0: that frame was missed
        self.fork = 0  # the origin has signed two versions from here on at the latest; 0: no fork is known
        self.proof: Evidence | None = None
        self.recent: deque[Head] = deque(maxlen=RECENT)  # the last heads, to compare with those of neighbours
        self.asked: dict[NodeId, None] = {}  # neighbours that were asked for their version, once for each link
        self.spent: dict[NodeId, int] = {}  # neighbours that lack the next frames, and the last sequence they lack
        self.since = since  # when the head last moved, in monotonic ns
        self._marks: deque[tuple[int, int]] = deque(maxlen=JOINING_NS // _MARK_NS + 2)  # earlier (since, seq)

    def move(self, head: Head, now: int, begins: int = 0) -> None:
        """Advance to ``head``. ``begins`` is the first sequence of its frame, or 0 without a frame."""
        self.begins = begins
        self.recent.append(head)
        if not self._marks or now - self._marks[-1][0] >= _MARK_NS:
            self._marks.append((self.since, self.head.seq))
        self.head = head
        self.since = now
        if self.spent:
            self.spent = {}

    def past(self, now: int) -> Iterator[Had]:
        """Yield the recent heads with their ages, the newest first."""
        for since, seq in ((self.since, self.head.seq), *reversed(self._marks)):
            if shared := min(seq, self.shared.seq):
                yield Had(self.slot.origin, shared, max(0, now - since) // MILLISECOND)


def past_messages(logs: Iterable[TopicLog], now: int) -> Iterator[Past]:
    """Yield the messages that give a new neighbour the recent heads of ``logs``."""
    entries: list[Had] = []
    for log in logs:
        for had in log.past(now):
            entries.append(had)
            if len(entries) == ENTRIES_MAX:
                yield Past(entries)
                entries = []
    if entries:
        yield Past(entries)


class _LogEnd(NamedTuple):
    seq: int
    shared: int
    since: int


class TopicLogs:
    """Keeps the ``logs_max`` most recently used logs, and always this node's own.

    The end of an evicted log is remembered, since neighbours evict in another order and would supply it again.
    """

    def __init__(
        self, env: Env, own: Slot, *, logs_max: int, pending_frames_bytes_max: int, forget: Callable[[TopicLog], None]
    ) -> None:  # fmt: skip
        self._env = env
        self._logs_max = logs_max
        self._buffered_bytes_max = pending_frames_bytes_max  # for all logs together
        self._forget = forget  # receives a log before it is evicted
        self._lives: dict[NodeId, deque[Slot]] = {}  # each node's logs, the oldest first; not our own one
        self._ends: BoundedDict[Slot, _LogEnd] = BoundedDict(ENDS_MAX)  # the oldest first
        self._buffered_bytes = 0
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
        return self._buffered_bytes, self._buffered_bytes_max

    def get(self, slot: Slot) -> TopicLog | None:
        return self._logs.get(slot)

    def of(self, node: NodeId) -> list[TopicLog]:
        return [self._logs[slot] for slot in self._lives.get(node, ())]

    def use(self, slot: Slot) -> TopicLog:
        """The log of ``slot``, now the most recently used. A new one starts at 0, an evicted one at its end."""
        log = self._logs.pop(slot, None)
        if log is None:
            log = TopicLog(slot, self._env.mono())
            if (end := self._ends.pop(slot, None)) is not None:
                log.head = Head(end.seq, GENESIS)
                log.since = end.since
            lives = self._lives.get(slot.origin.node)
            if lives is not None and len(lives) >= LIVES_MAX:
                self._drop(min(lives, key=run_of))
            elif len(self._logs) >= self._logs_max:
                self._drop(next(other for other in self._logs if other != self.own.slot))
            self._lives.setdefault(slot.origin.node, deque()).append(slot)
        self._logs[slot] = log
        return log

    def renew(self, own: Slot) -> None:
        """Begin a new log for this node. The previous one can then be evicted like any other."""
        self._lives.setdefault(own.origin.node, deque()).append(self.own.slot)
        self.own = self._logs[own] = TopicLog(own, self._env.mono())

    def _drop(self, slot: Slot) -> None:
        self._forget(self._logs[slot])
        log = self._logs.pop(slot)
        self.empty_buffered(log)
        if log.head.seq:
            self.set_end(slot, log.head.seq, log.shared.seq, log.since)
        lives = self._lives[slot.origin.node]
        lives.remove(slot)
        if not lives:
            del self._lives[slot.origin.node]

    def end_of(self, slot: Slot, *, shared: bool = False) -> int:
        """The last sequence of an evicted log, or the last that the overlay had; 0 for any other log."""
        end = self._ends.get(slot)
        if end is None:
            return 0
        return end.shared if shared else end.seq

    def set_end(self, slot: Slot, seq: int, shared: int, since: int) -> None:
        self._ends[slot] = _LogEnd(seq, shared, since)

    def latest_ends(self) -> list[Had]:
        now = self._env.mono()
        latest = [*islice(reversed(self._ends.items()), ENDS_SENT_MAX)][::-1]
        return [Had(slot.origin, end.shared, (now - end.since) // MILLISECOND) for slot, end in latest if end.shared]

    # -- frames that wait for earlier ones ---------------------------------------------------------------------------

    def buffer(self, log: TopicLog, pending: Pending) -> None:
        """Buffer a frame. Beyond the limit, drop the newest frames, first of this log; they can be fetched again."""
        log.buffered[pending.frame.first] = pending
        self._buffered_bytes += len(pending.frame.raw)
        while self._buffered_bytes > self._buffered_bytes_max:
            crowded = log if log.buffered else next(other for other in self if other.buffered)
            self._take(crowded, max(crowded.buffered))

    def next_buffered(self, log: TopicLog) -> Pending | None:
        """Remove and return the first buffered frame, unless a gap precedes it."""
        first = min(log.buffered, default=log.head.seq + 2)
        return self._take(log, first) if first <= log.head.seq + 1 else None

    def empty_buffered(self, log: TopicLog) -> list[Pending]:
        """Remove and return all buffered frames of ``log``."""
        return [self._take(log, first) for first in list(log.buffered)]

    def _take(self, log: TopicLog, first: int) -> Pending:
        pending = log.buffered.pop(first)
        self._buffered_bytes -= len(pending.frame.raw)
        return pending
