"""Limits incoming connections until they are WebSockets, because any host can open sockets as fast as it likes.

A connection passes two stages. Until its whole ClientHello has arrived it is silent, and costs only a descriptor.
Then it is upgrading, through TLS and HTTP, for which Python takes 300 to 700 kB. It is closed unless it finishes
both within ``UPGRADE_S``. That limit grows for a host whose upgrade has begun and timed out, and while the
event loop is late.

Each stage is bounded. A new connection evicts the oldest one from a full stage, once that has had ``GRACE_S``. An
honest upgrade takes 5 ms, so a flood of half-open connections hardly delays it.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

from aiohttp.web_protocol import RequestHandler

from gossamer.transport.network.sockets import tune_socket
from gossamer.transport.runtime.process_forks import hold
from gossamer.transport.system.network import close_quietly
from gossamer.transport.tasks import resolve_if_pending, start_later
from gossamer.transport.timeouts import FACTOR_MAX, Countdown, GrowingTimeouts

UPGRADE_S = 5.0  # guess: TLS and HTTP upgrade take 2 round trips; 5 s is the slowest usable link
SILENT_MAX = 256  # sockets without a ClientHello; each costs a descriptor and a task
UPGRADING_MAX = 48  # sockets in TLS or HTTP: at most 30 MB, and more than a core can upgrade in 5 ms
GRACE_S = 0.1  # guess: 20 times what an honest upgrade takes on a LAN
_HELLO_BYTES_MAX = 8192  # OpenSSL's has 300 bytes, 1.6 KB with post-quantum keys
_PAUSE_S = 0.1  # after the system refused a socket (no descriptors left)
_POLL_S = 0.01  # between checks for a free slot, or for the rest of a ClientHello


class Acceptor:
    """Accepts sockets on ``listeners``, and passes each one after TLS to a new protocol from ``make``.

    The owner calls ``admitted`` when a protocol has become a WebSocket, and ``lost`` when its connection has closed.
    """

    def __init__(
        self, listeners: Sequence[socket.socket], context: ssl.SSLContext, make: Callable[[], RequestHandler]
    ) -> None:
        self.counts: Counter[str] = Counter()  # "accepted", and the failures "tls", "slow", "crowded" and "no_socket"
        self._listeners = listeners
        self._context = context
        self._make = make
        self._loop = asyncio.get_running_loop()
        # The two stages, each with its oldest connection first.
        self._silent: dict[_PendingSocket, None] = {}
        self._upgrading: dict[_PendingSocket, None] = {}
        self._by_protocol: dict[RequestHandler, _PendingSocket] = {}
        self._timeouts = GrowingTimeouts()  # by host
        self._tasks = [start_later(self._accept(listener), "door") for listener in listeners]

    @property
    def pending(self) -> int:
        """The number of sockets that are not WebSockets yet."""
        return len(self._silent) + len(self._upgrading)

    def admitted(self, protocol: RequestHandler) -> None:
        """Release the slot and the timer of a connection."""
        if entry := self._by_protocol.get(protocol):
            self._forget(entry)

    lost = admitted

    async def close(self) -> None:
        """Stop accepting, and close the pending connections. Open WebSockets stay."""
        # Remove the readers first. Otherwise asyncio may accept a socket for a cancelled task, and log an error.
        for listener in self._listeners:
            with contextlib.suppress(NotImplementedError, ValueError):  # Windows has no readers; it is already closed
                self._loop.remove_reader(listener)
        for task in self._tasks:
            task.cancel()
        entries = [*self._silent, *self._upgrading]
        for entry in entries:
            self._evict(entry, "closed")
        try:
            await asyncio.gather(*self._tasks, *(entry.task for entry in entries), return_exceptions=True)
        finally:
            for listener in self._listeners:
                listener.close()

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            await self._wait_for_slot(self._silent, SILENT_MAX)
            try:
                accepted, remote = await self._loop.sock_accept(listener)
            except OSError as failed:
                if failed.errno not in (errno.ECONNABORTED, errno.EPROTO):  # these mean that the peer has given up
                    self.counts["no_socket"] += 1
                    await asyncio.sleep(_PAUSE_S)
                continue
            self.counts["accepted"] += 1
            tune_socket(hold(close_quietly(accepted)))
            entry = _PendingSocket(accepted, remote[0], self._loop.time())
            self._silent[entry] = None
            limit_s = UPGRADE_S * self._timeouts.factor(entry.host)
            entry.timer = Countdown(self._loop.call_later, limit_s, partial(self._expire, entry))
            entry.task = start_later(self._admit(entry), "door admits")

    async def _admit(self, entry: _PendingSocket) -> None:
        try:
            await self._hello(entry.socket)
            await self._wait_for_slot(self._upgrading, UPGRADING_MAX)
            self._silent.pop(entry, None)
            self._upgrading[entry] = None
            entry.since = self._loop.time()
            protocol = entry.protocol = self._make()
            self._by_protocol[protocol] = entry
            entry.transport, _ = await self._loop.connect_accepted_socket(
                lambda: protocol,
                entry.socket,
                ssl=self._context,
                ssl_handshake_timeout=2 * FACTOR_MAX * UPGRADE_S,  # the entry's timer usually comes first
                ssl_shutdown_timeout=1.0,
            )
        except OSError:  # ssl.SSLError and TimeoutError are OSErrors too
            self.counts["tls"] += 1
            entry.hang_up()
            self._forget(entry)
        except asyncio.CancelledError:
            # It was evicted. If this were raised, the task would keep the traceback, and with it 0.3 MB of TLS buffers,
            # until the next garbage collection. A flood fills the memory faster than that.
            if entry.protocol is not None:
                # It may have a request already, and asyncio's TLS transport is unusable once both sides have closed it.
                entry.protocol.force_close()

    async def _hello(self, accepted: socket.socket) -> None:
        """Wait until the kernel holds a whole TLS ClientHello. Raises ``OSError`` for other data, or at the end."""
        ready: asyncio.Future[None] = self._loop.create_future()
        try:
            self._loop.add_reader(accepted, resolve_if_pending, ready)
        except NotImplementedError:
            return  # the loop on Windows cannot wait without reading, so TLS starts at once
        try:
            await ready
        finally:
            self._loop.remove_reader(accepted)
        while True:
            head = accepted.recv(_HELLO_BYTES_MAX, socket.MSG_PEEK)
            # A TLS record starts with 5 bytes: its type (0x16 for a handshake), its version (3.x), and its length.
            size = 5 + int.from_bytes(head[3:5], "big")
            if not b"\x16\x03".startswith(head[:2]) or not head or size > _HELLO_BYTES_MAX:
                raise ConnectionAbortedError("no TLS")
            if len(head) >= size > 5:
                return
            # It arrives in pieces, which is rare. Poll, because the unread part keeps the socket readable.
            await asyncio.sleep(_POLL_S)

    async def _wait_for_slot(self, stage: dict[_PendingSocket, None], size_max: int) -> None:
        while len(stage) >= size_max:
            oldest = next(iter(stage))
            if oldest.since + GRACE_S <= self._loop.time():
                self._evict(oldest, "crowded")
            else:
                await asyncio.sleep(_POLL_S)

    def _expire(self, entry: _PendingSocket) -> None:
        if entry in self._upgrading:
            self._timeouts.double(entry.host)
        self._evict(entry, "slow")

    def _evict(self, entry: _PendingSocket, why: str) -> None:
        self.counts[why] += 1
        self._forget(entry)
        if entry.transport is not None:
            entry.transport.abort()
        entry.task.cancel()
        # The task cannot do this itself: if it has not started yet, none of its code will run.
        entry.task.add_done_callback(lambda _: entry.hang_up())

    def _forget(self, entry: _PendingSocket) -> None:
        entry.timer.cancel()
        self._silent.pop(entry, None)
        self._upgrading.pop(entry, None)
        if entry.protocol is not None:
            self._by_protocol.pop(entry.protocol, None)


class _PendingSocket:
    """An accepted connection that is not a WebSocket yet."""

    __slots__ = ("host", "protocol", "since", "socket", "task", "timer", "transport")

    task: asyncio.Task[None]
    timer: Countdown

    def __init__(self, accepted: socket.socket, host: str, since: float) -> None:
        self.host = host
        self.socket = accepted
        self.since = since  # when it entered its present stage
        self.protocol: RequestHandler | None = None  # once this is set, asyncio owns the socket
        self.transport: asyncio.Transport | None = None

    def hang_up(self) -> None:
        """End the connection."""
        if self.protocol is None:
            self.socket.close()
        else:
            # Leave closing to asyncio. It still watches the descriptor's number, which the next socket would reuse.
            with contextlib.suppress(OSError):  # it is already disconnected
                self.socket.shutdown(socket.SHUT_RDWR)
