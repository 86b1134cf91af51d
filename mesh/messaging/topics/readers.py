"""Distributes received topic messages to the matching subscriptions of this node."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from mesh.base.errors import AccessDenied
from mesh.base.messages import ABOUT, PATTERNS_MAX
from mesh.messaging.content.drops import Drops
from mesh.messaging.content.guard import Guard
from mesh.messaging.topics.envelopes import Envelopes
from mesh.messaging.topics.pattern import ANY, TOPIC_BYTES_MAX, Pattern
from mesh.messaging.topics.subscription import Chunk, Subscription
from mesh.protocol.reasons import DropReason
from mesh.transport.codec import VALUE_BYTES_MAX
from mesh.transport.frame import SignedFrame
from mesh.transport.identity import NodeId

ROUTES_MAX = 4096  # topics whose readers are remembered; beyond, they are looked for again

UNREAD = "*"  # stands for the topic of an envelope that is not for this node; no message can have it

_Topic = Annotated[str, Meta(max_length=TOPIC_BYTES_MAX)]
_Body = Annotated[bytes, Meta(max_length=VALUE_BYTES_MAX)]


class _Item(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One message with all that may travel beside it; fields of a newer version are not read."""

    topic: _Topic
    body: _Body
    about: ABOUT = b""
    summary: msgspec.Raw = msgspec.Raw()  # not for readers
    envelope: bytes = b""  # with the real item, on a private topic


_plain: msgspec.msgpack.Decoder[list[tuple[str, bytes]]] = msgspec.msgpack.Decoder(list[tuple[_Topic, _Body]])
_whole: msgspec.msgpack.Decoder[list[_Item]] = msgspec.msgpack.Decoder(list[_Item])


def _read(
    body: bytes, first: int, unseal: Callable[[_Item], _Item]
) -> tuple[list[tuple[str, bytes]], dict[int, bytes]]:
    """Topics and bodies of a frame, and what travels beside some of them, by sequence. Nothing:
    it is not well formed."""
    try:
        return _plain.decode(body), {}
    except (msgspec.MsgspecError, UnicodeDecodeError, ValueError):
        pass  # not all of them are plain
    try:
        items = _whole.decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, ValueError):
        return [], {}
    items = [unseal(each) if each.envelope else each for each in items]
    abouts = {at: each.about for at, each in enumerate(items, first) if each.about}
    return [(each.topic, each.body) for each in items], abouts


class Readers:
    """The open subscriptions of one node. Cost: O(1) a frame whose messages all have the same readers. ``check`` raises
    where nothing would ever wake who waits."""

    def __init__(
        self, bytes_max: int, *, on_broadcast: Callable[[NodeId, bytes, bytes], None], drop: Drops,
        check: Callable[[], None], mono: Callable[[], int],
        guard: Guard | None = None, envelopes: Envelopes | None = None,
    ) -> None:  # fmt: skip
        self._bytes_max, self._on_broadcast, self._drop, self._check = bytes_max, on_broadcast, drop, check
        self._readers: dict[Subscription, int] = {}  # and when each was opened
        self._mono = mono
        self.on_change: Callable[[], None] = lambda: None
        self._routes: dict[str, tuple[Subscription, ...]] = {}
        self._is_over = False
        self._guard, self._envelopes = guard, envelopes
        if envelopes is not None:
            envelopes.on_change.add(lambda _: self._on_rights())
        if guard is not None:
            guard.on_shut_out.add(self._on_rights)

    @property
    def is_any(self) -> bool:
        """Whether there is an open subscription."""
        return bool(self._readers)

    def patterns(self) -> dict[str, int]:
        """What other members have to send here, and since when."""
        found: dict[str, int] = {}
        for reader, since in self._readers.items():
            for each in (reader.pattern.text,) if self._envelopes is None else self._envelopes.listed(reader.pattern):
                found.setdefault(each, since)
        return found if len(found) <= PATTERNS_MAX else {ANY: min(found.values())}

    def wants(self, topics: list[str] | None) -> bool:
        """Whether one of ``patterns`` matches one of these; None: any topic."""
        return any(topics is None or any(map(Pattern(each).matches, topics)) for each in self.patterns())

    def fill(self) -> tuple[int, int]:
        """The most bytes that wait for one subscription, and their limit."""
        return max((each.queued_bytes for each in self._readers), default=0), self._bytes_max

    def subscribe(self, pattern: str, returns: Any = None) -> Subscription:
        """A reader of what matches ``pattern``, from when it is entered. Raises ``AccessDenied``."""
        reader = Subscription(
            pattern, self._bytes_max, opened=self._on_opened, closed=self._on_closed, drop=self._drop,
            check=self._check, returns=returns,
        )  # fmt: skip
        if denial := self._denial(reader):
            raise denial
        return reader

    def _denial(self, reader: Subscription) -> AccessDenied | None:
        """The error if its pattern lies in a private namespace that this node is not in."""
        guard, pattern = self._guard, reader.pattern.text
        if guard is None or self._envelopes is None or not self._envelopes.cover(pattern):
            return None
        need = guard.topic(pattern)._replace(access="read")
        return guard.denial(guard.me, need) or guard.member_denial(need.action)

    def _on_rights(self) -> None:
        for reader in tuple(self._readers):
            if denial := self._denial(reader):
                self._on_closed(reader)
                reader.end(denial)
        self.on_change()

    def _on_opened(self, reader: Subscription) -> None:
        if (denial := self._denial(reader)) or self._is_over:
            reader.end(denial)
            return
        self._readers[reader] = self._mono()
        self.on_change()
        self._routes.clear()

    def _on_closed(self, reader: Subscription) -> None:
        self._readers.pop(reader, None)
        self.on_change()
        self._routes.clear()

    def end(self) -> None:
        """Nothing more comes: readers read what they have, and end."""
        self._is_over = True
        for reader in tuple(self._readers):
            reader.end()

    def deliver(self, frame: SignedFrame, *, is_own: bool) -> None:
        """Hand the messages of a frame to whom they are for; this node's own broadcasts are not for itself."""
        if is_own and not self._readers:
            return
        items, abouts = _read(frame.body, frame.first, lambda item: self._unseal(frame.origin.node, item))
        if len(items) != frame.count:
            self.lose(frame.count, DropReason.INVALID_MESSAGE)
            return
        origin = frame.origin
        topics = dict.fromkeys([topic for topic, _ in items])
        if (guard := self._guard) is not None:  # broadcasts are checked with the other messages to handlers
            denied = {
                each for each in topics if each not in ("", UNREAD) and guard.denial(origin.node, guard.topic(each))
            }
        else:
            denied = set()
        if denied:
            self._drop(DropReason.DENIED, sum(topic in denied for topic, _ in items))
        readers = {() if topic in denied else self._route(topic): None for topic in topics}
        if len(readers) == 1:  # nearly always: one topic, or the same readers for all of them
            for reader in next(iter(readers)):
                reader.put(Chunk(origin, items, range(frame.first, frame.last + 1), abouts, len(frame.raw)))
        else:
            for reader in dict.fromkeys(each for group in readers for each in group):
                matching = {
                    number: (topic, body)
                    for number, (topic, body) in enumerate(items, frame.first)
                    if topic not in denied and reader in self._route(topic)
                }
                size = sum(len(body) for _, body in matching.values())
                reader.put(Chunk(origin, [*matching.values()], [*matching], abouts, size))
        if not is_own and "" in topics:
            for at, (topic, body) in enumerate(items, frame.first):
                if not topic:
                    self._on_broadcast(origin.node, body, abouts.get(at, b""))

    def _unseal(self, author: NodeId, sealed: _Item) -> _Item:
        """A member inside misses a message if its author has not heard of the grant yet."""
        envelopes, cover = self._envelopes, sealed.topic
        if envelopes is not None and self._readers and envelopes.is_inside(cover):
            with suppress(msgspec.MsgspecError, RecursionError, ValueError):
                item = msgspec.msgpack.decode(envelopes.open(author, cover, sealed.envelope) or b"", type=_Item)
                if envelopes.cover(item.topic) == cover:
                    return item
            self.lose(1, DropReason.MISSED)
        return _Item(UNREAD, b"")

    def _route(self, topic: str) -> tuple[Subscription, ...]:
        if (known := self._routes.get(topic)) is not None:
            return known
        if len(self._routes) >= ROUTES_MAX:
            self._routes.clear()
        found = tuple(each for each in self._readers if topic not in ("", UNREAD) and each.pattern.matches(topic))
        self._routes[topic] = found
        return found

    def lose(self, count: int, reason: DropReason) -> None:
        """``count`` messages will never come; nobody knows on what topics."""
        for reader in self._readers:
            reader.lose(count)
        self._drop(reason, count)
