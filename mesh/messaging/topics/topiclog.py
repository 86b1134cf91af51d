"""The topic log of one publisher.

A node that joins is told of each log where its neighbour was *when it joined*, not where the neighbour is now: what was
published in between is for it. So a log remembers its recent past in a few marks. Only durations go over the link; no
clocks are compared.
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
_MARK_NS = 250 * MILLISECOND  # how finely the past is known; so much older than itself may be what a newcomer gets


def log_prefix(run: int) -> bytes:
    return (run % RUNS_MAX).to_bytes(RUN_BYTES, "big")


def run_of(slot: Slot) -> int:
    """Which start of its publisher began that log; 0: its id is random, and has no such number."""
    run = int.from_bytes(slot.origin.log[:RUN_BYTES], "big")
    return run if run < RUNS_MAX else 0


class TopicLog:
    """One origin's messages as far as they came: ``head``, whose frame ``begins`` there (0: it was missed). ``aside``:
    frames that came before those they follow. ``fork``: its origin has signed two histories from there on, at the
    latest, and nothing more of it is taken; 0: not that anybody knew.
    """

    __slots__ = (
        "_marks", "aside", "ask_at", "asked", "begins", "clock_offset", "fork", "head", "is_admitted", "more_after",
        "offered", "proof", "recent", "shared", "since", "slot", "spent",
    )  # fmt: skip

    def __init__(self, slot: Slot, since: int) -> None:
        self.slot = slot
        self.head = Head(0, GENESIS)  # the hash is GENESIS too where frames were missed: then any may follow
        self.shared = self.head  # as the overlay knows it; the frames beyond were sent directly
        self.offered = self.clock_offset = self.more_after = self.ask_at = 0  # see ``direct_receiver.py``
        self.aside: dict[int, Pending] = {}
        self.is_admitted = False  # see ``succession.py``
        self.begins = self.fork = 0
        self.proof: Evidence | None = None
        self.recent: deque[Head] = deque(maxlen=RECENT)  # the last heads, to compare with what neighbours say
        self.asked: dict[NodeId, None] = {}  # neighbours that were asked for their history; once a link is enough
        self.spent: dict[NodeId, int] = {}  # neighbours that no longer have what follows, and where theirs begins
        self.since = since  # monotonic ns: it has stood here since
        self._marks: deque[tuple[int, int]] = deque(maxlen=JOINING_NS // _MARK_NS + 2)  # and there, since then

    def move(self, head: Head, now: int, begins: int = 0) -> None:
        """It goes on to ``head``, with a frame that ``begins`` there."""
        self.begins = begins
        self.recent.append(head)
        if not self._marks or now - self._marks[-1][0] >= _MARK_NS:
            self._marks.append((self.since, self.head.seq))
        self.head, self.since = head, now
        if self.spent:
            self.spent = {}

    def past(self, now: int) -> Iterator[Had]:
        """Where it stood, the newest first, and for how long already."""
        for since, seq in ((self.since, self.head.seq), *reversed(self._marks)):
            if shared := min(seq, self.shared.seq):
                yield Had(self.slot.origin, shared, max(0, now - since) // MILLISECOND)


def tell_past(logs: Iterable[TopicLog], now: int) -> Iterator[Past]:
    """What a new neighbour is told of ``logs``."""
    told: list[Had] = []
    for log in logs:
        for had in log.past(now):
            told.append(had)
            if len(told) == ENTRIES_MAX:
                yield Past(told)
                told = []
    if told:
        yield Past(told)
