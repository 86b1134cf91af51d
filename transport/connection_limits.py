"""Limits incoming connections until their handshake is done.

Strangers can open sockets as fast as they like. What is no upgraded WebSocket ``UPGRADE_S`` after it was accepted is
cut. Who does not say a whole ClientHello costs a descriptor only, for TLS begins with that (Python's takes 0.3-0.7 MB a
connection). Each of the two stages holds a bounded number; the next one pushes out the oldest that had ``GRACE_S``, or
waits until there is such a one. An honest upgrade takes 5 ms, so a flood of half-open connections costs honest ones
little.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Sequence

from .process_forks import hold
from .sockets import abort, tune_socket
from .system.network import close_quietly
from .tasks import start_later

UPGRADE_S = 5.0  # guess: TLS and HTTP upgrade take 2 round trips; 5 s is the slowest usable link
SILENT_MAX = 256  # sockets that have not said hello: a descriptor and a task each
SHAKING_MAX = 48  # in TLS or HTTP: 30 MB at worst; 48 each 5 ms is more than a core can do
GRACE_S = 0.1  # guess: 20 times what an honest upgrade takes on a LAN
_HELLO_BYTES_MAX = 8192  # OpenSSL's has 300 bytes, 1.6 KB with post-quantum keys
_PAUSE_S = 0.1  # after the system refused a socket (no descriptors left)
_ROOM_S = 0.01  # how often who waits for room looks again


class Door:
    """Accepts on ``listeners`` and hands each socket, after TLS, to a protocol made by ``make``.

    The owner calls ``admitted`` when a protocol became a WebSocket and ``lost`` when its connection ended.
    """

    def __init__(
        self, listeners: Sequence[socket.socket], context: ssl.SSLContext, make: Callable[[], asyncio.Protocol]
    ) -> None:
        self.counts: Counter[str] = Counter()  # accepted; cut as: tls, slow, crowded, no_socket
        self._listeners = listeners
        self._context = context
        self._make = make
        self._loop = asyncio.get_running_loop()
        self._silent: dict[_Pending, None] = {}  # oldest first, both
        self._shaking: dict[_Pending, None] = {}
        self._by_protocol: dict[asyncio.Protocol, _Pending] = {}
        self._tasks = [start_later(self._accept(each), "door") for each in listeners]

    @property
    def pending(self) -> int:
        """Sockets that are not yet WebSockets."""
        return len(self._silent) + len(self._shaking)

    def admitted(self, protocol: asyncio.Protocol) -> None:
        """It is a WebSocket now: no longer the door's."""
        if entry := self._by_protocol.get(protocol):
            self._forget(entry)

    lost = admitted

    async def close(self) -> None:
        """Stop accepting and cut what is not through. Open WebSockets stay."""
        for listener in self._listeners:  # else asyncio may accept for a task that was called off, and complain of that
            with contextlib.suppress(NotImplementedError, ValueError):  # no readers on Windows; it was closed before
                self._loop.remove_reader(listener)
        for task in self._tasks:
            task.cancel()
        entries = [*self._silent, *self._shaking]
        for entry in entries:
            self._evict(entry, "closed")
        try:
            await asyncio.gather(*self._tasks, *(entry.task for entry in entries), return_exceptions=True)
        finally:
            for listener in self._listeners:
                listener.close()

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            await self._make_room(self._silent, SILENT_MAX)
            try:
                accepted, _ = await self._loop.sock_accept(listener)
            except OSError as failed:
                if failed.errno not in (errno.ECONNABORTED, errno.EPROTO):  # those: it gave up before we came
                    self.counts["no_socket"] += 1
                    await asyncio.sleep(_PAUSE_S)
                continue
            self.counts["accepted"] += 1
            tune_socket(hold(close_quietly(accepted)))
            entry = _Pending(accepted, self._loop.time())
            self._silent[entry] = None
            entry.timer = self._loop.call_later(UPGRADE_S, self._evict, entry, "slow")
            entry.task = start_later(self._admit(entry), "door admits")

    async def _admit(self, entry: _Pending) -> None:
        try:
            await self._hello(entry.socket)
            await self._make_room(self._shaking, SHAKING_MAX)
            self._silent.pop(entry, None)
            self._shaking[entry] = None
            entry.since = self._loop.time()
            protocol = entry.protocol = self._make()
            self._by_protocol[protocol] = entry
            entry.transport, _ = await self._loop.connect_accepted_socket(
                lambda: protocol,
                entry.socket,
                ssl=self._context,
                ssl_handshake_timeout=UPGRADE_S,
                ssl_shutdown_timeout=1.0,
            )
        except OSError:  # ssl.SSLError and TimeoutError are OSErrors too
            self.counts["tls"] += 1
            entry.hang_up()
            self._forget(entry)
        except asyncio.CancelledError:
            # Evicted. Not raised on: the task would keep the exception, that its frames, those the TLS buffers (0.3 MB)
            # until a garbage collection, and a flood fills memory faster than that.
            pass

    async def _hello(self, accepted: socket.socket) -> None:
        """Until the kernel holds a whole TLS ClientHello. Raises ``OSError`` when what came is none, or the end."""
        ready: asyncio.Future[None] = self._loop.create_future()
        try:
            self._loop.add_reader(accepted, _resolve, ready)
        except NotImplementedError:
            return  # Windows' loop cannot tell: there TLS begins at once
        try:
            await ready
        finally:
            self._loop.remove_reader(accepted)
        while True:
            head = accepted.recv(_HELLO_BYTES_MAX, socket.MSG_PEEK)
            size = 5 + int.from_bytes(head[3:5], "big")
            if not b"\x16\x03".startswith(head[:2]) or not head or size > _HELLO_BYTES_MAX:
                raise ConnectionAbortedError("no TLS")
            if len(head) >= size > 5:
                return
            await asyncio.sleep(_ROOM_S)  # in pieces: rare, and the socket would report itself readable all the time

    async def _make_room(self, stage: dict[_Pending, None], size_max: int) -> None:
        while len(stage) >= size_max:
            oldest = next(iter(stage))
            if oldest.since + GRACE_S <= self._loop.time():
                self._evict(oldest, "crowded")
            else:
                await asyncio.sleep(_ROOM_S)

    def _evict(self, entry: _Pending, why: str) -> None:
        self.counts[why] += 1
        self._forget(entry)
        if entry.transport is not None:
            abort(entry.transport)
        entry.task.cancel()
        entry.task.add_done_callback(lambda _: entry.hang_up())  # here, since a busy loop may not have begun it yet

    def _forget(self, entry: _Pending) -> None:
        entry.timer.cancel()
        self._silent.pop(entry, None)
        self._shaking.pop(entry, None)
        if entry.protocol is not None:
            self._by_protocol.pop(entry.protocol, None)


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


class _Pending:
    __slots__ = ("protocol", "since", "socket", "task", "timer", "transport")

    task: asyncio.Task[None]
    timer: asyncio.TimerHandle

    def __init__(self, accepted: socket.socket, since: float) -> None:
        self.socket, self.since = accepted, since
        self.protocol: asyncio.Protocol | None = None  # once there is one the socket is asyncio's
        self.transport: asyncio.Transport | None = None

    def hang_up(self) -> None:
        """End the connection. Closing a socket is its owner's: asyncio watches the descriptor's number a while longer,
        and whoever is accepted next gets the same number."""
        if self.protocol is None:
            self.socket.close()
        else:
            with contextlib.suppress(OSError):  # it is over already
                self.socket.shutdown(socket.SHUT_RDWR)
