"""Carries the control protocol over the network link between a client and a member.

A message is split into frames, each of which begins with a byte that is 1 if more follow.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

from gossamer.mesh.base.error_values import from_value
from gossamer.mesh.control.session import MESSAGE_BYTES_MAX, Channel, Kind, Session, pack, unpack
from gossamer.transport.base import Lane, Link
from gossamer.transport.upkeep import UpkeepCall

FRAME_BYTES = 256 << 10
QUEUED_BYTES_MAX = 1 << 30  # size of messages that the link has not taken; the session ends beyond it
PING_S = 1.0
WRITTEN_BYTES_PER_S = 32 << 10  # the slowest that a member is expected to apply a write: about 1,000 small records


async def changed(channel: Channel) -> None:
    """Return at the next change of ``channel``."""
    event = asyncio.Event()
    channel.on_change = event.set
    await event.wait()


class LinkSession(Session):
    """A session on a link. It closes after ``silent_s`` without traffic, and is passed to ``on_close`` at its end."""

    def __init__(
        self,
        link: Link,
        silent_s: float,
        on_request: Callable[[Channel, bytes], None] | None = None,
        *,
        on_close: Callable[[LinkSession], object],
    ) -> None:
        super().__init__(on_request, partial(on_close, self))
        self.link = link
        self.queued_bytes = 0
        self._outgoing: deque[bytes] = deque()
        self._incoming = bytearray()
        self._silent = 0
        self._silent_max = silent_s / PING_S
        self._loop = asyncio.get_running_loop()
        self._part_at = -inf
        self._timer = self._loop.call_later(PING_S, UpkeepCall(self._ping))
        link.on_frame = self._on_frame
        link.on_part = self._on_part
        link.on_writable = self._flush
        link.on_close = self._end

    @property
    def has_missed_ping(self) -> bool:
        return self._silent > 1

    def send(self, number: int, kind: Kind, value: Any) -> None:
        raw = pack((number, kind, value))
        if not self.is_open:
            return
        for at in range(0, len(raw), FRAME_BYTES):
            self._outgoing.append(bytes((at + FRAME_BYTES < len(raw),)) + raw[at : at + FRAME_BYTES])
        self.queued_bytes += len(raw)
        if self.queued_bytes > QUEUED_BYTES_MAX:
            self.close()
        self._flush()

    async def wait(self, channel: Channel) -> None:
        await changed(channel)

    def since_upload_s(self) -> float:
        return self._loop.time() - self._part_at

    def error_from(self, value: Any) -> Exception:
        return from_value(value)

    def close(self) -> None:
        self.link.close("closed")
        self._end()

    def _flush(self, lane: Lane = Lane.DIRECT) -> None:
        while self._outgoing and self.link.try_send(Lane.DIRECT, self._outgoing[0]):
            self.queued_bytes -= len(self._outgoing.popleft()) - 1

    def _ping(self) -> None:
        """Ping the peer. Silence is counted in timer ticks, so a process that was paused does not blame its peer."""
        self._silent += 1
        if self._silent > self._silent_max and self._silent > self._silent_max + self._busy_s() / PING_S:
            self.close()
            return
        self.link.try_send(Lane.CONTROL, b"\0")
        self._timer = self._loop.call_later(PING_S, UpkeepCall(self._ping))

    def _busy_s(self) -> float:
        """Return for how long the open writes may keep the member from pinging. Closing would lose their outcome."""
        sizes = (channel.request_bytes for channel in self.channels.values() if channel.blocks_node)
        return sum(sizes) / WRITTEN_BYTES_PER_S

    def _on_part(self) -> None:
        self._silent = 0  # on a slow network, the pings wait behind a large frame
        self._part_at = self._loop.time()

    def _on_frame(self, lane: Lane, frame: bytes) -> None:
        self._silent = 0
        if lane is Lane.CONTROL or not self.is_open:
            return
        self.link.consumed(lane, len(frame))
        self._incoming += frame[1:]
        if len(self._incoming) > MESSAGE_BYTES_MAX:
            self.close()
        elif frame[:1] == b"\1":
            self._on_part()
        else:
            raw = bytes(self._incoming)
            self._incoming.clear()
            try:
                self.receive(*unpack(raw))
            except ValueError, TypeError, AttributeError:
                self.close()

    def _end(self, cause: str = "") -> None:
        self._timer.cancel()
        self._outgoing.clear()
        super().close()
