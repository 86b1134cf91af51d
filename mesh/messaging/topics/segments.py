"""Tracks direct segments: the ranges of a topic log that were sent only to subscribers, and not broadcast.

A publisher has one log, so its messages keep their order whichever way they travel. The members that did not get a
segment see it as a gap in that log. So the first frame after a segment carries a ``SegmentSummary``, with which a
member that subscribes to none of its topics skips it. ``DIRECT`` and ``SUMMARISES`` are low bits of ``frame.hlc``.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from typing import Annotated, NamedTuple

import msgspec
from msgspec import Meta

from gossamer.mesh.base.messages import SEQ, TEXT
from gossamer.mesh.messaging.topics.pattern import Pattern
from gossamer.transport.base import MILLISECOND, SECOND
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.frame import SignedFrame

DIRECT = 1 << 15  # the frame goes to subscribers only
SUMMARISES = 1 << 14  # the frame follows a direct segment, and has its summary
# If a segment has more topics, its summary lists none, and each member with a subscription has to ask the publisher.
SUMMARY_TOPICS_MAX = 64
# The most recently used topics that a publisher remembers, for subscriptions of which it learns late.
TOPICS_MAX = 4096
# The segments that a publisher remembers. A subscriber cannot skip an older one: it gets all its messages, or counts
# them as lost.
SEGMENTS_MAX = 1024
MARK_NS = 5 * MILLISECOND  # the precision with which the times of messages are remembered
MARKS_MAX = 4096  # enough for at least 20 s
# A subscriber stops getting a publisher's direct frames when none has matched its patterns for this time.
PAUSE_NS = 10 * SECOND


class SegmentSummary(NamedTuple):
    """The messages between ``after`` and this frame were sent directly, on ``topics``; None: too many to list."""

    after: SEQ
    topics: Annotated[list[TEXT], Meta(max_length=SUMMARY_TOPICS_MAX)] | None


class _RoutedItem(msgspec.Struct, array_like=True, omit_defaults=True, gc=False):
    topic: str
    body: msgspec.Raw
    about: bytes = b""
    summary: SegmentSummary | None = None
    envelope: bytes = b""


_item = msgspec.msgpack.Decoder(_RoutedItem).decode
_items = msgspec.msgpack.Decoder(list[_RoutedItem]).decode


def topics_of(items: Iterable[bytes]) -> list[str]:
    """The distinct topics of this node's own items."""
    return [*dict.fromkeys([_item(item).topic for item in items])]


def topics_in(frame: SignedFrame) -> list[str]:
    """The distinct topics of another node's frame. Empty, if it is not well formed."""
    try:
        return [*dict.fromkeys([item.topic for item in _items(frame.body)])]
    except msgspec.MsgspecError, ValueError, RecursionError:
        return []


def with_summary(item: bytes, summary: SegmentSummary) -> bytes:
    return msgspec.msgpack.encode(msgspec.structs.replace(_item(item), summary=summary))


def first_item(frame: SignedFrame) -> tuple[str, SegmentSummary | None]:
    """The topic of the frame's first message, and its summary. Neither, if it is not well formed."""
    try:
        item = _items(frame.body)[0]
    except msgspec.MsgspecError, ValueError, IndexError, RecursionError:
        return "", None
    return item.topic, item.summary


class _Use(NamedTuple):
    """Where a topic occurs in the log: not between the sequences ``paused`` and ``resumed``, and not after ``last``.

    The first two enclose its latest pause of at least ``PAUSE_NS``, or else the log before its first message. ``at_ns``
    is the time of its last message.
    """

    paused: int
    resumed: int
    last: int
    at_ns: int


class DirectSegments:
    """A publisher's index of its direct segments, which shows the messages that a subscriber can skip."""

    def __init__(self) -> None:
        self._segments: deque[tuple[int, int]] = deque(maxlen=SEGMENTS_MAX)  # the sequence before each, and its last
        self._topics: BoundedDict[str, _Use] = BoundedDict(TOPICS_MAX)  # least recently used first
        # Pairs of a time and a sequence. All messages up to that sequence were published before that time.
        self._marks: deque[tuple[int, int]] = deque(maxlen=MARKS_MAX)
        self.is_open = False  # the last frame was direct

    def add(self, topics: Iterable[str], after: int, last: int, now: int) -> None:
        """Record a direct frame with the messages after ``after``, up to ``last``."""
        self._segments.append((self._segments.pop()[0] if self.is_open else after, last))
        self.is_open = True
        is_new = not self._marks or now >= self._marks[-1][0]
        self._marks.append((now + MARK_NS if is_new else self._marks.pop()[0], last))
        for topic in topics:
            paused, resumed, before, at = self._topics.pop(topic, _Use(0, after, 0, now))
            if now - at >= PAUSE_NS:
                paused = before
                resumed = after
            self._topics[topic] = _Use(paused, resumed, last, now)

    def topics(self) -> list[str]:
        """Return the topics of the open segment."""
        found = []
        for topic, use in reversed(self._topics.items()):
            if not self.is_open or use.last <= self._segments[-1][0]:
                break
            found.append(topic)
        return found

    def close(self) -> SegmentSummary:
        """End the open segment, because the next frame goes to all members, and return its summary."""
        topics = self.topics()
        self.is_open = False
        after, _ = self._segments[-1]
        return SegmentSummary(after, topics if len(topics) <= SUMMARY_TOPICS_MAX else None)

    def skip(self, after: int, wants: Sequence[tuple[Pattern, int]]) -> int:
        """Return how far a subscriber at ``after`` can skip: over direct messages that it does not want.

        ``wants`` has its patterns, each with the time at which it subscribed.
        """
        # Start with the whole rest of the segment, and shorten that to before the first message that may be wanted.
        upto = next((last for begin, last in reversed(self._segments) if begin <= after < last), after)
        newer = [(topic, use) for topic, use in self._topics.items() if use.last > after] if upto > after else []
        for pattern, since in wants if newer else ():
            # The messages up to this sequence were received already, or are older than the subscription.
            older = max(after, next((seq for at, seq in reversed(self._marks) if at <= since), 0))
            for topic, use in newer:
                begin = max(older, use.resumed) if older >= use.paused else older
                if begin < min(upto, use.last) and pattern.matches(topic):
                    upto = begin
        return upto
