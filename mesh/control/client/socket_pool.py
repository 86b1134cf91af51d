"""The connections to the control socket on which a blocking client's callers send their requests themselves.

They are an addition to the client's session, which the event loop keeps. That one notices a node that hangs or ends,
and carries all streams. The node serves them as a part of it: with the same rights, and until the same end.
"""

import _socket
import socket
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any
from weakref import WeakSet

from gossamer.mesh.base.error_values import from_value
from gossamer.mesh.control.machine.data_directories import socket_of
from gossamer.mesh.control.machine.socket_session import EXTEND, LENGTH, frame
from gossamer.mesh.control.session import Channel, Kind, Session, pack, unpack
from gossamer.transport.runtime.process_forks import hold
from gossamer.transport.system import local_socket

SOCKETS_MAX = 8  # for one client. Further threads use its session
CHECK_S = 0.1  # how soon a waiting caller notices the end of the session, and on Windows Ctrl-C
READ_BYTES = 64 << 10
_NO_SIGPIPE = getattr(socket, "MSG_NOSIGNAL", 0)  # a program may have restored that signal's default, which kills it


class SocketPool:
    """The connections that extend ``session``, which the node knows by ``key``. Any thread may use it.

    Each is idle, abandoned, or in use by one caller. The thread that removes it from a list owns it.
    """

    def __init__(self, data: Callable[[], Path], session: Session, key: bytes) -> None:
        self._data = data
        self._session = session
        self._key = key
        self._count_max = SOCKETS_MAX
        self._open: WeakSet[PooledSession] = WeakSet()
        self._idle: list[PooledSession] = []
        self._abandoned: list[PooledSession] = []  # the node may not have cancelled their requests yet
        self._is_closed = False

    @staticmethod
    def is_possible() -> bool:
        """A replacement for the sockets of Python, such as that of gevent, cannot be passed between threads."""
        return issubclass(socket.socket, _socket.socket)

    def take(self) -> PooledSession | None:
        """Return a connection for ``give_back``, or None if the caller has to use the session."""
        if self._is_closed or not self._session.is_open:
            return None
        with suppress(IndexError):
            return self._idle.pop()
        if len(self._open) >= self._count_max:
            return None
        pooled = PooledSession.connect(self._data(), self._session, self._key)
        if pooled is None:
            self._count_max = len(self._open)  # the node stops, or has too many: do not ask again for each call
        else:
            self._open.add(pooled)
        return pooled

    def give_back(self, pooled: PooledSession) -> None:
        if pooled.is_idle:
            self._idle.append(pooled)
        elif pooled.is_open:
            self._abandoned.append(pooled)
            pooled.abandon()
        if self._is_closed:
            self.close()

    @property
    def has_abandoned(self) -> bool:
        """Whether a request was interrupted. A later one has to wait for ``is_settled``, or it might come first."""
        return bool(self._abandoned)

    def is_settled(self) -> bool:
        """Whether the node has ended all interrupted requests. Only the event loop may call this."""
        for pooled in [*self._abandoned]:
            if pooled.has_node_closed():
                with suppress(ValueError):
                    self._abandoned.remove(pooled)
                pooled.close()
        return not self._abandoned

    def close(self) -> None:
        """Close the connections. Those in use are closed when they are given back."""
        self._is_closed = True
        for unused in (self._idle, self._abandoned):
            with suppress(IndexError):
                while True:
                    unused.pop().close()


class PooledSession(Session):
    """Carries one request after another. It waits for as long as ``session`` is open, and then raises ``Lost``.

    Its coroutines block, and never suspend. The waits are outside of all ``try`` blocks, since a signal handler of the
    program may raise any error there.
    """

    def __init__(self, session: Session) -> None:
        self._socket = hold(local_socket.new_socket())
        super().__init__(on_close=self._socket.close)
        self._session = session
        self._outgoing = b""  # it is sent by the next wait
        self._incoming = bytearray()

    @classmethod
    def connect(cls, data: Path, session: Session, key: bytes) -> PooledSession | None:
        """Return None unless the node of ``data`` has accepted it."""
        with ExitStack() as unusable:
            try:
                pooled = unusable.enter_context(closing(cls(session)))
                pooled._socket.settimeout(local_socket.CONNECT_S)
                local_socket.connect(pooled._socket, socket_of(data))
                pooled._socket.setblocking(False)
            except OSError:
                return None
            pooled._outgoing = frame(pack({"do": EXTEND, "key": key}))
            if pooled._exchange() != {"ok": True}:
                return None
            unusable.pop_all()
        return pooled

    @property
    def is_idle(self) -> bool:
        """Whether its latest request was answered. Closing an unanswered channel leaves a message to be sent."""
        return self.is_open and not self.channels and not self._outgoing

    def abandon(self) -> None:
        """Make the node cancel the request, and close its end. A part of a message may have been sent or read."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)

    def has_node_closed(self) -> bool:
        """After ``abandon``: discard what has arrived, and return whether that was all."""
        try:
            while self._socket.recv(READ_BYTES):
                pass
        except OSError as failed:
            return not isinstance(failed, BlockingIOError)
        return True

    def error_from(self, value: Any) -> Exception:
        return from_value(value)

    def send(self, number: int, kind: Kind, value: Any) -> None:
        self._outgoing += frame(pack((number, kind, value)))

    async def wait(self, channel: Channel) -> None:
        if (message := self._exchange()) is not None:
            self.receive(*message)

    def _exchange(self) -> Any:
        """Send the queued messages, and return the next one of the node. Returns None if this was closed instead."""
        rest = memoryview(self._outgoing)
        self._outgoing = b""
        while rest and self.is_open:
            rest = rest[self._send_some(rest) :]
            if rest:
                self._wait_for_socket(to_send=True)
        if not self._fill(LENGTH.size):
            return None
        end = LENGTH.size + LENGTH.unpack_from(self._incoming)[0]
        if not self._fill(end):
            return None
        raw = bytes(self._incoming[LENGTH.size : end])
        del self._incoming[:end]
        return unpack(raw)

    def _fill(self, count: int) -> bool:
        """Receive until ``count`` bytes are there. Returns False if this was closed instead."""
        while len(self._incoming) < count:
            if not self._wait_for_socket():
                return False
            self._receive_some()
        return True

    def _wait_for_socket(self, *, to_send: bool = False) -> bool:
        while self.is_open and not local_socket.wait_until_ready(self._socket, CHECK_S, to_send=to_send):
            if not self._session.is_open:
                self.close()
        return self.is_open

    def _send_some(self, raw: memoryview) -> int:
        try:
            return self._socket.send(raw, _NO_SIGPIPE)
        except OSError as error:
            self._close_after(error)
            return 0

    def _receive_some(self) -> None:
        try:
            received = self._socket.recv(READ_BYTES)
        except OSError as error:
            self._close_after(error)
            return
        self._incoming += received
        if not received:
            self.close()

    def _close_after(self, error: OSError) -> None:
        if error.errno is None:  # it is not from the system, but from a signal handler
            raise error
        if not isinstance(error, BlockingIOError):
            self.close()
