"""Keeps copies of topic frames that bypass the broadcast, and serves them if their publisher is offline or restarted.

A direct frame is sent only to its subscribers and to one neighbour of its publisher, so the overlay cannot repair its
loss. Each member with copies therefore takes the publisher's part in the exchange of ``direct_sender.py``. It repeats
its offer until every online subscriber has answered that it needs none of them.
"""

from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property

from gossamer.mesh.base.messages import TopicFetch, TopicOffer, TopicResume
from gossamer.mesh.messaging.topics.direct_sender import BATCH_BYTES, OFFER_NS, Reach
from gossamer.mesh.messaging.topics.pattern import Pattern
from gossamer.mesh.messaging.topics.segments import topics_in
from gossamer.mesh.messaging.topics.subscribers import Subscribers
from gossamer.transport.base import Env, Lane, Timer
from gossamer.transport.frame import SignedFrame, parse
from gossamer.transport.identity import NodeId, Origin

LOGS_MAX = 256  # beyond that, the copies of the log that has been quiet longest are dropped
COPY_EXTRA = 512  # bytes of memory that a copy costs beside its frame (guess)


@dataclass
class _Copy:
    first: int
    last: int
    raw: bytes
    received_at: int
    shared: int  # the last sequence that the overlay had at that time

    @cached_property
    def topics(self) -> list[str]:
        return topics_in(parse(self.raw))

    def matches(self, wants: list[tuple[Pattern, int]]) -> bool:
        """Whether this matches a subscription that was open when it arrived. ``wants`` has patterns with starts."""
        return any(since <= self.received_at and any(map(pattern.matches, self.topics)) for pattern, since in wants)


@dataclass(slots=True)
class _CopiedLog:
    incarnation: int | None = None  # of the publisher, when it last sent a frame itself
    copies: dict[int, _Copy] = field(default_factory=dict)  # by first sequence
    supplied: set[NodeId] = field(default_factory=set)  # the subscribers that need none of these copies
    topics: list[str] | None = None  # not read before they are needed


class DirectCopies:
    """Holds at most ``bytes_max`` of direct frames. A frame that is also in the window shares its memory."""

    def __init__(self, env: Env, reach: Reach, subscribers: Subscribers, bytes_max: int) -> None:
        self._env = env
        self._table = reach.table
        self._tunnel = reach.tunnel
        self._subscribers = subscribers
        self._free_bytes = bytes_max
        self._logs: dict[Origin, _CopiedLog] = {}  # least recently used first
        self._timer: Timer | None = None
        self._is_closed = False
        reach.directory.on_readers.add(lambda _: self.wake())

    def __contains__(self, frame: SignedFrame) -> bool:
        return frame.origin in self._logs and frame.first in self._logs[frame.origin].copies

    def keep(self, frame: SignedFrame, shared: int) -> None:
        """Keep a verified direct frame that has come from its publisher."""
        if frame in self:
            return
        log = self._logs[frame.origin] = self._logs.pop(frame.origin, _CopiedLog())
        log.copies[frame.first] = _Copy(frame.first, frame.last, frame.raw, self._env.mono(), shared)
        log.incarnation = self._incarnation(frame.origin.node)
        log.topics = None
        log.supplied.clear()
        self._free_bytes -= len(frame.raw) + COPY_EXTRA
        while self._free_bytes < 0 or len(self._logs) > LOGS_MAX:
            origin, oldest = next(iter(self._logs.items()))
            self._free_bytes += len(oldest.copies.pop(next(iter(oldest.copies))).raw) + COPY_EXTRA
            if not oldest.copies:
                del self._logs[origin]
        if log.incarnation is None:
            self.wake()

    def _incarnation(self, node: NodeId) -> int | None:
        """Return None if ``node`` is offline. After a quick restart, only the incarnation shows that a run ended."""
        member = self._table.get(node)
        return member.record.incarnation if member is not None and member.state.is_present else None

    def wake(self) -> None:
        """Schedule offers, because a publisher may have ended or a subscriber may have returned."""
        if self._timer is None and self._logs and not self._is_closed:
            self._timer = self._env.call_at(self._env.mono() + OFFER_NS, self._offer)

    def _offer(self) -> None:
        self._timer = None
        for origin, log in self._logs.items():
            if log.incarnation is not None and log.incarnation == self._incarnation(origin.node):
                continue
            if log.topics is None:
                log.topics = [*dict.fromkeys(topic for copy in log.copies.values() for topic in copy.topics)]
            nodes = dict.fromkeys(node for topic in log.topics for node in self._subscribers.of(topic))
            log.supplied.intersection_update(nodes)
            for node in nodes:
                if node not in log.supplied and node != origin.node and self._table.is_present(node):
                    self._tunnel.post(node, TopicOffer(origin, log.copies[max(log.copies)].last, self._env.mono()))
                    self.wake()

    def on_fetch(self, peer: NodeId, fetch: TopicFetch) -> None:
        """Send ``peer`` a batch of copies from the first one that it wants, and report how far it may skip."""
        if (log := self._logs.get(Origin(fetch.origin))) is None:
            return
        wants = []
        with suppress(ValueError):  # no correct member sends such a pattern
            wants = [(Pattern(text), since) for text, since in fetch.patterns]
        newer = [log.copies[first] for first in sorted(log.copies) if first > fetch.after]
        begin = next((at for at, copy in enumerate(newer) if copy.matches(wants)), len(newer))
        skip = fetch.after
        opened = min((since for _, since in wants), default=0)
        bytes_left = BATCH_BYTES
        # A gap may hide messages that the subscriber wants. It is skipped only if it is direct, and older than all
        # of its subscriptions.
        for copy in newer[:begin]:
            if copy.first == skip + 1 or (copy.received_at < opened and copy.shared <= skip):
                skip = copy.last
        if newer:
            # Unless this is 0, it announces frames, and the subscriber then accepts this node as their supplier.
            upto = newer[-1].last if begin < len(newer) else 0
            self._tunnel.post(peer, TopicResume(fetch.origin, fetch.after, skip, skip, upto))
        for copy in newer[begin:]:
            if bytes_left <= 0 or not self._tunnel.send(peer, Lane.BROADCAST, copy.raw):
                break
            bytes_left -= len(copy.raw)
        if begin == len(newer):
            log.supplied.add(peer)

    def close(self) -> None:
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
