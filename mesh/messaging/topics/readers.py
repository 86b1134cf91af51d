"""Distributes received topic messages to the matching subscriptions of this node."""

from collections.abc import Callable
from contextlib import suppress
from heapq import nsmallest
from operator import itemgetter
from typing import Any

import msgspec

from gossamer.mesh.base.errors import AccessDenied
from gossamer.mesh.base.messages import PATTERNS_MAX
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.messaging.content.guard import Guard
from gossamer.mesh.messaging.topics.envelopes import Envelopes
from gossamer.mesh.messaging.topics.pattern import ANY, Pattern
from gossamer.mesh.messaging.topics.subscription import CREDIT_BYTES_MIN, Chunk, ReceivedItem, Subscription
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.frame import SignedFrame
from gossamer.transport.identity import NodeId

ROUTES_MAX = 4096  # topics whose subscriptions are cached; beyond that, the cache is cleared

UNREAD = "*"  # stands for the topic of an envelope that is not for this node; no message can have it


_decode_items = msgspec.msgpack.Decoder(list[ReceivedItem]).decode


class TopicReaders:
    """The open subscriptions of one node. Queueing a frame costs O(1) if all its messages have the same readers."""

    def __init__(
        self, config: MessagingConfig, *, on_broadcast: Callable[[NodeId, bytes, bytes], None],
        on_change: Callable[[], None], drop: Drops, check: Callable[[], None], mono: Callable[[], int],
        guard: Guard | None = None, envelopes: Envelopes | None = None,
    ) -> None:  # fmt: skip
        self._bytes_max = config.subscription_bytes_max
        self._handler_s = config.handler_s
        self._on_broadcast = on_broadcast
        self._on_change = on_change  # a subscription was opened or closed
        self._drop = drop
        self._check = check  # raises if a reader is about to wait where this node could never wake it
        self._readers: dict[Subscription, int] = {}  # and when each was opened
        self._mono = mono
        self._routes: dict[str, tuple[Subscription, ...]] = {}  # a cache, by topic
        self._is_over = False
        self._guard = guard
        self._envelopes = envelopes
        if envelopes is not None:
            envelopes.on_change.add(lambda _: self._on_rights())
        if guard is not None:
            guard.on_presumed_revoked.add(self._on_rights)

    @property
    def is_any(self) -> bool:
        """Whether there is an open subscription."""
        return bool(self._readers)

    def patterns(self) -> dict[str, int]:
        """Return the patterns to announce to publishers, each with the time of its oldest subscription."""
        found: dict[str, int] = {}
        for reader, since in self._readers.items():
            for text in (reader.pattern.text,) if self._envelopes is None else self._envelopes.listed(reader.pattern):
                found.setdefault(text, since)
        return found if len(found) <= PATTERNS_MAX else {ANY: min(found.values())}

    def wants(self, topics: list[str] | None) -> bool:
        """Whether a subscription matches one of ``topics``. None stands for any topic."""
        return any(topics is None or any(map(Pattern(text).matches, topics)) for text in self.patterns())

    def credits(self, publisher: NodeId, members: int, is_present: Callable[[NodeId], bool]) -> list[tuple[str, int]]:
        """Return the pattern and the credit of each subscription that ``publisher`` should wait for."""

        def uses_its_share(sender: NodeId) -> bool:
            # A sender that has ended has no share. Otherwise each run of a script would add one to the queue.
            return sender == publisher or not is_present(sender)

        # All members may publish at once, and one more share is left for messages that use no credit.
        share = max(CREDIT_BYTES_MIN, self._bytes_max // (members + 1))
        now = self._mono()
        credits = [
            (reader.pattern.text, max(0, share - reader.queued_bytes_from(uses_its_share)))
            for reader in self._readers
            if not reader.is_stalled(now, self._handler_s) and self._may_know(publisher, reader.pattern.text)
        ]
        return nsmallest(PATTERNS_MAX, credits, key=itemgetter(1))

    def _may_know(self, member: NodeId, pattern: str) -> bool:
        """Whether ``member`` may learn of ``pattern``. One in a private namespace is only for its members."""
        guard = self._guard
        if guard is None or self._envelopes is None or not self._envelopes.cover(pattern):
            return True
        return guard.allows(member, guard.topic(pattern)._replace(access="read"))

    def fill(self) -> tuple[int, int]:
        """The most bytes that wait for one subscription, and their limit."""
        return max((reader.queued_bytes for reader in self._readers), default=0), self._bytes_max

    def subscribe(self, pattern: str, returns: Any = None) -> Subscription:
        """Return a subscription, which receives messages once it is entered. Raises ``AccessDenied``."""
        reader = Subscription(
            pattern, self._bytes_max, opened=self._on_opened, closed=self._on_closed, drop=self._drop,
            check=self._check, returns=returns,
        )  # fmt: skip
        if denial := self._denial(reader):
            raise denial
        return reader

    def _denial(self, reader: Subscription) -> AccessDenied | None:
        """The error if its pattern lies in a private namespace that this node is not in."""
        guard = self._guard
        pattern = reader.pattern.text
        if guard is None or self._envelopes is None or not self._envelopes.cover(pattern):
            return None
        need = guard.topic(pattern)._replace(access="read")
        return guard.denial(guard.me, need) or guard.member_denial(need.action)

    def _on_rights(self) -> None:
        for reader in tuple(self._readers):
            if denial := self._denial(reader):
                self._on_closed(reader)
                reader.end(denial)
        self._on_change()

    def _on_opened(self, reader: Subscription) -> None:
        if (denial := self._denial(reader)) or self._is_over:
            reader.end(denial)
            return
        self._readers[reader] = self._mono()
        self._on_change()
        self._routes.clear()

    def _on_closed(self, reader: Subscription) -> None:
        self._readers.pop(reader, None)
        self._on_change()
        self._routes.clear()

    def end(self) -> None:
        """End all subscriptions. Their queued messages can still be read."""
        self._is_over = True
        for reader in tuple(self._readers):
            reader.end()

    def deliver(self, frame: SignedFrame, *, is_own: bool) -> None:
        """Pass the messages of a frame to subscriptions and handlers. A node does not receive its own broadcasts."""
        if is_own and not self._readers:
            return
        try:
            items = _decode_items(frame.body)
        except msgspec.MsgspecError, UnicodeDecodeError, ValueError:
            items = []
        if len(items) != frame.count:
            self.lose(frame.count, DropReason.INVALID_MESSAGE)
            return
        origin = frame.origin
        items = [self._unseal(origin.node, item) if item.envelope else item for item in items]
        numbers = range(frame.first, frame.last + 1)
        topics = dict.fromkeys([item.topic for item in items])
        if (guard := self._guard) is not None:  # broadcasts are checked with the other messages to handlers
            denied = {
                topic for topic in topics if topic not in ("", UNREAD) and guard.denial(origin.node, guard.topic(topic))
            }
        else:
            denied = set()
        if denied:
            self._drop(DropReason.DENIED, sum(item.topic in denied for item in items))
        readers = {() if topic in denied else self._route(topic): None for topic in topics}
        if len(readers) == 1:  # nearly always: one topic, or the same readers for all of them
            for reader in next(iter(readers)):
                reader.put(Chunk(origin, items, numbers, len(frame.raw)))
        else:
            for reader in dict.fromkeys(subscription for group in readers for subscription in group):
                matching = {
                    number: item
                    for number, item in enumerate(items, frame.first)
                    if item.topic not in denied and reader in self._route(item.topic)
                }
                size = sum(len(item.body) for item in matching.values())
                reader.put(Chunk(origin, [*matching.values()], [*matching], size))
        if not is_own and "" in topics:
            for item in items:
                if not item.topic:
                    self._on_broadcast(origin.node, item.body, item.about)

    def _unseal(self, author: NodeId, sealed: ReceivedItem) -> ReceivedItem:
        """Decrypt an item. A member of the namespace misses it if the author has not heard of its grant yet."""
        envelopes = self._envelopes
        cover = sealed.topic
        if envelopes is not None and self._readers and envelopes.is_inside(cover):
            with suppress(msgspec.MsgspecError, RecursionError, ValueError):
                item = msgspec.msgpack.decode(envelopes.open(author, cover, sealed.envelope) or b"", type=ReceivedItem)
                if envelopes.cover(item.topic) == cover:
                    return item
            self.lose(1, DropReason.MISSED)
        return ReceivedItem(UNREAD, b"")

    def _route(self, topic: str) -> tuple[Subscription, ...]:
        if (known := self._routes.get(topic)) is not None:
            return known
        if len(self._routes) >= ROUTES_MAX:
            self._routes.clear()
        found = tuple(reader for reader in self._readers if topic not in ("", UNREAD) and reader.pattern.matches(topic))
        self._routes[topic] = found
        return found

    def lose(self, count: int, reason: DropReason) -> None:
        """Count lost messages for every subscription, since their topics are unknown."""
        for reader in self._readers:
            reader.lose(count)
        self._drop(reason, count)
