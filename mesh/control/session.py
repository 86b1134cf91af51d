"""The control protocol. Both ends use this, over a link (``link_session``) or the control socket (``socket_session``).

A message is a MessagePack array of a channel's number, a ``Kind`` and a value. The client opens a channel with a
request. Either end may then send items, at most ``WINDOW`` ahead of what the other one has read. The node ends the
channel with a result or an error.

This module does no I/O and does not import asyncio, which would slow the start of every command.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import IntEnum
from math import inf
from typing import Any

import msgpack

from gossamer.crdt.core.root_errors import ValueRefused
from gossamer.mesh.control.errors import Refused

WINDOW = 8  # flow control: the most unread items on a channel
PART_BYTES = 256 << 10  # part size for a file that is sent as items
MESSAGE_BYTES_MAX = 256 << 20  # a whole space, dumped; larger values belong in blobs


class Kind(IntEnum):
    """The type of a message on a channel."""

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
        self.session = session
        self.number = number
        self.result: Any = None
        self.request_bytes = 0
        self.blocks_node = False  # the client expects that the node does nothing else while it handles the request
        # Called when the client has given up, or the session has ended. The code that serves the channel sets it.
        self.on_cancel: Callable[[], object] = lambda: None
        self.on_change: Callable[[], object] = lambda: None  # the one task that waits sets it, to be woken
        self._items: deque[Any] = deque()
        self._credit = WINDOW
        self._read = 0
        self._has_ended = False
        self._error: Exception | None = None

    def __aiter__(self) -> Channel:
        return self

    async def __anext__(self) -> Any:
        """Raises the member's error, and ``Lost``. Cancelling it loses no item."""
        while not self._items:
            if self._has_ended:
                raise self._error or StopAsyncIteration
            await self.session.wait(self)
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
            await self.session.wait(self)
        if self._error is not None:
            raise self._error
        self._credit -= 1
        self.session.send(self.number, Kind.ITEM, item)

    def close(self) -> None:
        """Close the channel. A request that has no response yet is cancelled."""
        if self.session.channels.pop(self.number, None) is not None and not self._has_ended:
            self.session.send(self.number, Kind.CANCEL, None)

    def end(self, kind: Kind, value: Any) -> None:
        """Send the node's last message. Raises ``ValueRefused``, and stays open then."""
        self.session.send(self.number, kind, value)
        self.session.channels.pop(self.number, None)

    def receive(self, kind: int, value: Any) -> None:
        """Take a message of the other end. Raises ``ValueError`` and ``TypeError`` if it breaks the protocol."""
        match kind:
            case Kind.ITEM if len(self._items) < WINDOW:
                self._items.append(value)
            case Kind.READ:
                self._credit += value
            case Kind.END:
                self._has_ended = True
                self.result = value
            case Kind.ERROR:
                self.fail(self.session.error_from(value))
            case Kind.CANCEL:
                self.fail(Lost())
            case Kind.LEAVING:
                self.session.is_leaving = True
                self.session.on_leaving()
                self.fail(Lost(was_sent=False))
            case _:
                raise ValueError(kind)
        self.on_change()

    def fail(self, error: Exception) -> None:
        """End the channel with ``error``, unless it already has its result."""
        if not self._has_ended:
            self._has_ended = True
            self._error = error
        self.on_change()
        self.on_cancel()


class Session(ABC):
    """One end of a connection. A node passes ``on_request``."""

    def __init__(
        self, on_request: Callable[[Channel, bytes], None] | None = None, on_close: Callable[[], object] | None = None
    ) -> None:
        self._on_request = on_request
        self._on_close = on_close
        self.channels: dict[int, Channel] = {}
        self.is_open = True
        self.is_leaving = False
        self.on_leaving: Callable[[], object] = lambda: None  # a client sets it when it begins to use the session
        self._opened = 0

    @abstractmethod
    def send(self, number: int, kind: Kind, value: Any) -> None:
        """Queue a message of the channel ``number``. Raises ``ValueRefused``."""

    @abstractmethod
    async def wait(self, channel: Channel) -> None:
        """Return when ``channel`` may have changed."""

    def since_upload_s(self) -> float:
        """Return how long ago a part of a large or slow message has last arrived."""
        return inf

    def error_from(self, value: Any) -> Exception:
        """The exception for an error of the node. See ``error_values``."""
        return Refused.of(value)

    def open(self, request: bytes) -> Channel:
        """Send an encoded ``ControlRequest``. The caller closes the channel. Raises ``ValueRefused``."""
        self._opened += 1
        self.send(self._opened, Kind.REQUEST, request)
        channel = self.channels[self._opened] = Channel(self, self._opened)
        channel.request_bytes = len(request)
        if not self.is_open:
            channel.fail(Lost(was_sent=False))
        return channel

    def receive(self, number: int, kind: int, value: Any) -> None:
        """Take a message of the other end. Raises ``ValueError`` and ``TypeError`` if it breaks the protocol."""
        if kind == Kind.REQUEST and self._on_request is not None and number not in self.channels:
            channel = self.channels[number] = Channel(self, number)
            self._on_request(channel, value)
        elif number in self.channels:
            self.channels[number].receive(kind, value)

    def close(self) -> None:
        """Close the session and all its channels."""
        if self.is_open:
            self.is_open = False
            for channel in [*self.channels.values()]:
                channel.fail(Lost())
            if self._on_close is not None:
                self._on_close()


def pack(message: Any) -> bytes:
    """Encode a value as MessagePack. Raises ``ValueRefused`` if that is impossible, or the result is too large."""
    try:
        raw: bytes = msgpack.packb(message)
    except (TypeError, ValueError, OverflowError) as wrong:
        raise ValueRefused(f"this value cannot be sent: {wrong}") from None
    if len(raw) > MESSAGE_BYTES_MAX:
        raise ValueRefused(f"a client message must be at most {MESSAGE_BYTES_MAX} bytes: use a blob")
    return raw


def unpack(raw: bytes) -> Any:
    """Decode MessagePack. Raises ``ValueError`` if the data is malformed."""
    try:
        with suppress(TypeError):  # a key is an array: the values of tasks may have tuples as keys
            return msgpack.unpackb(raw, strict_map_key=False)
        return msgpack.unpackb(raw, strict_map_key=False, object_pairs_hook=_with_tuple_keys)
    except (TypeError, RecursionError) as wrong:
        raise ValueError(str(wrong)) from None


def _with_tuple_keys(pairs: Iterable[tuple[Any, Any]]) -> dict[Any, Any]:
    return {_hashable(key): value for key, value in pairs}


def _hashable(key: Any) -> Any:
    return tuple(map(_hashable, key)) if isinstance(key, list) else key
