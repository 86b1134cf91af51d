"""The topic log of one publisher.

A new node should receive what was published since it joined. So it needs the head that each log had at that time, and
a log remembers its recent heads in a few marks. Only durations are sent, so no clocks are compared.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator

from mesh.base.messages import ENTRIES_MAX, Evidence, Had, Past
from mesh.protocol.effects import TRANSIENT, Head, Slot
from mesh.state.intake.verifier import Pending
from mesh.transport.base import MILLISECOND, SECOND
from mesh.transport.frame import GENESIS
from mesh.transport.identity import NodeId

TOPICS = TRANSIENT + "topics"
JOINING_NS = 2 * SECOND  # after its first link a node is new: logs that it meets may be older than itself
RUN_BYTES = 4  # of a log id; the rest is random, since a restored backup repeats numbers
RUNS_MAX = 1 << 24  # a higher number is taken for a random id
RECENT = 8  # heads of a log
_MARK_NS = 250 * MILLISECOND  # between marks; a new node may receive messages that are this much older


def log_prefix(run: int) -> bytes:
    return (run % RUNS_MAX).to_bytes(RUN_BYTES, "big")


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
        self.spent: dict[NodeId, int] = {}  # neighbours that no longer have what follows, and where theirs begins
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
