"""Breakages of streams, relays and topics: the promises of ``docs/guides/messages.md`` that ``messages.py`` omits."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from gossamer.mesh.base.messages import Evidence, Had, Relayed
from gossamer.mesh.base.wire import decode, encode
from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.messaging.calls.stream_reader import StreamReaders
from gossamer.mesh.messaging.calls.stream_sender import StreamSenders
from gossamer.mesh.messaging.routing.relay import Relay
from gossamer.mesh.messaging.topics.readers import TopicReaders
from gossamer.mesh.messaging.topics.topic import Topics
from gossamer.mesh.messaging.topics.topicforks import TopicForks
from gossamer.mesh.messaging.topics.topiclog import TopicLog
from gossamer.transport.base import MILLISECOND, Lane
from gossamer.transport.identity import NodeId
from tests.sim.mutants.mutant import mutant

# -- streams -----------------------------------------------------------------------------------------------------------


@mutant("calls", 1)
def credit_of_streams_leaks() -> Iterator[None]:
    """A reader never gives credit for what it read."""
    with (
        patch.object(StreamReaders, "_taken", lambda self, number, reader, size: None),
        patch("gossamer.mesh.messaging.calls.stream_reader.WINDOW_BYTES", 4_000),
    ):
        yield


@mutant("calls", 3)
def first_items_again() -> Iterator[None]:
    """A reader over others takes an item that it has."""
    on_item, on_grant = StreamReaders._on_item, StreamSenders._on_grant

    def anything(self: Any, peer: Any, item: Any) -> None:
        reader = self._reading.get(item.number)
        if item.seq and reader is not None and reader.is_relayed:
            reader.have = item.seq - 1
        on_item(self, peer, item)

    def all_again(self: Any, peer: Any, grant: Any) -> None:
        on_grant(self, peer, replace(grant, have=0))

    with patch.object(StreamReaders, "_on_item", anything), patch.object(StreamSenders, "_on_grant", all_again):
        yield


# -- relays ------------------------------------------------------------------------------------------------------------


@mutant("calls", 2)
def sealed_for_the_wrong_key() -> Iterator[None]:
    """A message for others is sealed with a key that its receiver does not have."""
    key = Relay._key

    def wrong(self: Any, other: Any) -> Any:
        made = key(self, other)
        return None if made is None else bytes(reversed(made)) if self._identity.id < other else made

    with patch.object(Relay, "_key", wrong):
        yield


@mutant("calls", 2)
def not_sealed_at_all() -> Iterator[None]:
    """Relays are handed the message itself."""
    sodium = "gossamer.mesh.messaging.routing.relay.sodium.crypto_aead_xchacha20poly1305_ietf_"
    with (
        patch(sodium + "encrypt", lambda message, header, nonce, key: message),
        patch(sodium + "decrypt", lambda box, header, nonce, key: box),
    ):
        yield


@mutant("calls", 5)
def relays_in_a_circle() -> Iterator[None]:
    """A relay does not know again what it handed on, and finds no end."""
    with patch.object(Relay, "_note", lambda self, sender, number: None):
        yield


@mutant("calls", 3)
def no_way_over_others() -> Iterator[None]:
    """Nobody hands anything on."""
    with patch.object(Relay, "_hand_on", lambda self, message, raw, source: False):
        yield


@mutant("ring", 30, by="answered", first=5)  # not: "nothing was tested"
def taking_in_waits_on_handing_on() -> Iterator[None]:
    """A relay keeps what it has no room for, and takes in nothing more until it has."""
    on_frame = Runtime._on_frame

    def wait(self: Any, link: Any, lane: Any, raw: bytes) -> None:
        message = decode(link.peer, raw) if lane is Lane.DIRECT else None
        if not isinstance(message, Relayed) or message.to == self.identity.id:
            on_frame(self, link, lane, raw)
            return
        if (message.sender, message.number) in self.delivery.relay._seen:
            link.consumed(lane, len(raw))
            return
        self.delivery.relay._note(message.sender, message.number)
        self.delivery.relay.heard(NodeId(message.sender), link.peer)
        onward = Relayed(message.to, message.sender, message.number, message.hops - 1, message.box)

        def again() -> None:
            if self._is_closed or self.delivery.relay._hand_on(onward, encode(onward), link.peer):
                link.consumed(lane, len(raw))
            else:
                self.env.call_at(self.env.mono() + 10 * MILLISECOND, again)

        again()

    with patch.object(Runtime, "_on_frame", wait):
        yield


# -- topics ------------------------------------------------------------------------------------------------------------


@mutant("topics", 2)
def losses_not_counted() -> Iterator[None]:
    """What a node missed for good is not told to its readers."""
    with patch.object(TopicReaders, "lose", lambda self, count, reason: None):
        yield


@mutant("topics", 2, by="as dropped, but")
def losses_counted_twice() -> Iterator[None]:
    """What a node missed for good is told to its readers, and told again."""
    lose = TopicReaders.lose

    def twice(self: Any, count: int, reason: str) -> None:
        lose(self, 2 * count, reason)

    with patch.object(TopicReaders, "lose", twice):
        yield


@mutant("topics", 2)
def repeats_are_delivered() -> Iterator[None]:
    """A topic frame that comes again is read again."""
    take = Topics._take

    def twice(self: Any, log: Any, pending: Any) -> None:
        take(self, log, pending)
        if pending.frame.last == log.head.seq:
            self._readers.deliver(pending.frame, is_own=False)

    with patch.object(Topics, "_take", twice):
        yield


@mutant("topics", 2)
def gaps_are_jumped() -> Iterator[None]:
    """A frame is read although one before it is missing."""
    take = Topics._take

    def jump(self: Any, log: Any, pending: Any) -> None:
        if pending.frame.first > log.head.seq + 1:
            log.head = type(log.head)(pending.frame.first - 1, pending.frame.previous)
        take(self, log, pending)

    with patch.object(Topics, "_take", jump):
        yield


@mutant("newcomers", 6)
def newcomers_begin_where_the_neighbour_is() -> Iterator[None]:
    """A node that joins is told where its neighbour is by now, not where that was when it joined."""

    def now_only(self: TopicLog, now: int) -> Iterator[Had]:
        if self.head.seq:
            yield Had(self.slot.origin, self.head.seq, 1 << 40)

    with patch.object(TopicLog, "past", now_only):
        yield


@mutant("newcomers", 3)
def newcomers_get_the_past() -> Iterator[None]:
    """A node that joins takes all that its neighbour still has."""
    with patch.object(Topics, "_on_past", lambda self, peer, message: None):
        yield


@mutant("contradiction", 12)
def a_fork_kept_to_oneself() -> Iterator[None]:
    """Who finds a second history of a topic log tells nobody."""
    with patch.object(Topics, "_spread", lambda self, evidence: None):
        yield


@mutant("contradiction", 12)
def heads_not_compared() -> Iterator[None]:
    """A node does not look which history of a log its neighbour stands in."""
    with patch.object(TopicForks, "compare", lambda self, peer, log, entry: None):
        yield


@mutant("contradiction", 12)
def repeats_not_compared() -> Iterator[None]:
    """Other bytes at a place that is held count as a repeat."""
    with patch.object(TopicForks, "differs", lambda self, log, frame: False):
        yield


@mutant("contradiction", 12)
def a_forked_log_goes_on() -> Iterator[None]:
    """A log with two histories is told of, and read on."""
    end = TopicForks._end

    def tell(self: Any, log: Any, seq: int) -> None:
        end(self, log, seq)
        log.fork = 0

    with patch.object(TopicForks, "_end", tell):
        yield


@mutant("contradiction", 12)
def newcomers_not_told_of_forks() -> Iterator[None]:
    """A proof is told when it is found, and never again."""
    linked = Topics.linked

    def silent(self: Any, peer: Any) -> None:
        send = self._send
        self._send = lambda peer, message: None if isinstance(message, Evidence) else send(peer, message)
        try:
            linked(self, peer)
        finally:
            self._send = send

    with patch.object(Topics, "linked", silent):
        yield
