"""Carries many requests at once over the link between a client and a member. Both ends use this.

A message is a MessagePack array of a channel's number, a ``Kind`` and a value. It is cut into frames, each of which
begins with a byte that is 1 if more follow. The client opens a channel with a request. Either end may then send items,
at most ``WINDOW`` ahead of what the other one has read. The member ends the channel with a result or an error.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from enum import IntEnum
from typing import Any

import msgpack

from mesh.base.error_values import from_value
from mesh.base.errors import ValueRefused
from mesh.control.connection import unpack
from mesh.control.errors import Unanswered
from mesh.transport.base import Lane, Link

WINDOW = 8  # items
FRAME_BYTES = 256 << 10
MESSAGE_BYTES_MAX = 256 << 20  # larger values belong in blobs
QUEUED_BYTES_MAX = 1 << 30  # of messages that the link has not taken; the session ends beyond it
PING_S = 1.0


class Kind(IntEnum):
    """What a message is."""

    REQUEST = 0
    ITEM = 1
    READ = 2  # this many more items may be sent
    END = 3  # from a member: the result; from a client: no more items follow
    ERROR = 4
    CANCEL = 5
    LEAVING = 6  # instead of an answer: the member is stopping, and did nothing


class Lost(Exception):
    """The session has ended. ``was_sent``: the request may have had its effect."""

    def __init__(self, *, was_sent: bool = True) -> None:
        super().__init__()
        self.was_sent = was_sent


class Channel:
    """One request. It is an async iterator of the items that the other end sends; ``result`` is known after them."""

    def __init__(self, session: Session, number: int) -> None:
        self.session, self.number = session, number
        self.result: Any = None
        self.on_cancel: Callable[[], object] = lambda: None  # the client has given up, or the session has ended
        self._items: deque[Any] = deque()
        self._credit, self._read = WINDOW, 0
        self._has_ended = False
        self._error: Exception | None = None
        self._changed = asyncio.Event()

    def __aiter__(self) -> Channel:
        return self

    async def __anext__(self) -> Any:
        """Raises the member's error, and ``Lost``. Cancelling it loses no item."""
        while not self._items:
            if self._has_ended:
                raise self._error or StopAsyncIteration
            await self._wait()
        self._read += 1
        if self._read >= WINDOW // 2:
            self.session.send(self.number, Kind.READ, self._read)
            self._read = 0
        return self._items.popleft()

    async def answer(self) -> Any:
        """The result of a request that has no items. Raises the member's error, and ``Lost``."""
        await anext(self, None)
        return self.result

    async def send(self, item: Any) -> None:
        """Send an item once the other end has space for it. Raises the member's error, and ``Lost``."""
        while self._error is None and not self._credit:
            await self._wait()
        if self._error is not None:
            raise self._error
        self._credit -= 1
        self.session.send(self.number, Kind.ITEM, item)

    def close(self) -> None:
        """Forget it. A request that is not answered yet is cancelled."""
        if self.session.channels.pop(self.number, None) is not None and not self._has_ended:
            self.session.send(self.number, Kind.CANCEL, None)

    async def _wait(self) -> None:
        self._changed.clear()
        await self._changed.wait()

    def receive(self, kind: int, value: Any) -> None:
        """Take a message of the other end. Raises ``ValueError`` and ``TypeError`` if it breaks the protocol."""
        match kind:
            case Kind.ITEM if len(self._items) < WINDOW:
                self._items.append(value)
            case Kind.READ:
                self._credit += value
            case Kind.END:
                self._has_ended, self.result = True, value
            case Kind.ERROR:
                self.fail(from_value(value))
            case Kind.CANCEL:
                self.fail(Lost())
            case Kind.LEAVING:
                self.session.is_leaving = True
                self.session.on_leaving()
                self.fail(Lost(was_sent=False))
            case _:
                raise ValueError(kind)
        self._changed.set()

    def fail(self, error: Exception) -> None:
        """End it with ``error``, unless it has its result."""
        if not self._has_ended:
            self._has_ended, self._error = True, error
        self._changed.set()
        self.on_cancel()


class Session:
    """One end of a link. It ends after ``silent_s`` without a sign of life. A member passes ``on_request``."""

    def __init__(self, link: Link, silent_s: float, on_request: Callable[[Channel, bytes], None] | None = None) -> None:
        self.link, self._on_request = link, on_request
        self.channels: dict[int, Channel] = {}
        self.is_open, self.is_leaving = True, False
        self.on_close: Callable[[], object] = lambda: None
        self.on_leaving: Callable[[], object] = lambda: None
        self._opened = 0
        self._outgoing: deque[bytes] = deque()
        self._queued = 0
        self._incoming = bytearray()
        self._silent, self._silent_max = 0, silent_s / PING_S
        self._timer = asyncio.get_running_loop().call_later(PING_S, self._ping)
        link.on_frame, link.on_writable, link.on_close = self._on_frame, self._flush, self._end

    @property
    def queued_bytes(self) -> int:
        """The size of the messages that the link has not taken."""
        return self._queued

    def open(self, request: bytes) -> Channel:
        """Send an encoded ``ControlRequest``. The caller closes the channel. Raises ``ValueRefused``."""
        self._opened += 1
        self.send(self._opened, Kind.REQUEST, request)
        channel = self.channels[self._opened] = Channel(self, self._opened)
        if not self.is_open:
            channel.fail(Lost(was_sent=False))
        return channel

    def send(self, channel: int, kind: Kind, value: Any) -> None:
        """Queue a message. Raises ``ValueRefused`` if it is too large."""
        raw = msgpack.packb((channel, kind, value))
        if len(raw) > MESSAGE_BYTES_MAX:
            raise ValueRefused(f"a client sends and receives at most {MESSAGE_BYTES_MAX} bytes at once: use a blob")
        if not self.is_open:
            return
        for at in range(0, len(raw), FRAME_BYTES):
            self._outgoing.append(bytes((at + FRAME_BYTES < len(raw),)) + raw[at : at + FRAME_BYTES])
        self._queued += len(raw)
        if self._queued > QUEUED_BYTES_MAX:
            self.close()
        self._flush()

    def close(self) -> None:
        """End the session and its link."""
        self.link.close("closed")
        self._end()

    def _flush(self, lane: Lane = Lane.DIRECT) -> None:
        while self._outgoing and self.link.try_send(Lane.DIRECT, self._outgoing[0]):
            self._queued -= len(self._outgoing.popleft()) - 1

    def _ping(self) -> None:
        """Silence is counted in runs of this timer, so a process that was held up does not blame the other end."""
        self._silent += 1
        if self._silent > self._silent_max:
            self.close()
            return
        self.link.try_send(Lane.CONTROL, b"\0")
        self._timer = asyncio.get_running_loop().call_later(PING_S, self._ping)

    def _on_frame(self, lane: Lane, frame: bytes) -> None:
        self._silent = 0
        if lane is Lane.CONTROL or not self.is_open:
            return
        self.link.consumed(lane, len(frame))
        self._incoming += frame[1:]
        if len(self._incoming) > MESSAGE_BYTES_MAX:
            self.close()
        elif frame[:1] != b"\1":
            raw, self._incoming = bytes(self._incoming), bytearray()
            try:
                self._receive(*unpack(raw))
            except (Unanswered, ValueError, TypeError, AttributeError):
                self.close()

    def _receive(self, number: int, kind: int, value: Any) -> None:
        if kind == Kind.REQUEST and self._on_request is not None and number not in self.channels:
            channel = self.channels[number] = Channel(self, number)
            self._on_request(channel, value)
        elif number in self.channels:
            self.channels[number].receive(kind, value)

    def _end(self, cause: str = "") -> None:
        if self.is_open:
            self.is_open = False
            self._timer.cancel()
            self._outgoing.clear()
            for each in [*self.channels.values()]:
                each.fail(Lost())
            self.on_close()
