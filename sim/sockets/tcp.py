"""A simulated TCP socket: listening, connecting, and the calls on a connection."""

from __future__ import annotations

import _socket
import errno
import socket
import struct
from collections import deque
from functools import partial
from typing import Any, Final, Self

from mesh.transport.base import MILLISECOND, SECOND, Conduit, DialFailed, DialFault
from sim.base.errors import NotSimulated
from sim.machine.dial import Dial, split
from sim.machine.machine import ListeningPort
from sim.machine.stream import RESET, WINDOW_BYTES, SimConduit
from sim.sockets.connection import GIVE_UP_NS, Connection, Probing, os_error
from sim.sockets.kernel import MSG_DONTWAIT, Kernel, SimSocket
from sim.sockets.names import ANY, LOOPBACK, Address, is_loopback

CONNECT_NS: Final = 127 * SECOND  # Linux with tcp_syn_retries = 6
BACKLOG_MAX: Final = 4096  # Linux' somaxconn
SEND_BYTES_MAX: Final = 2 * WINDOW_BYTES  # one call never takes more, so the rest of a large buffer is not copied
CONNECT_ERRORS: Final = {DialFault.REFUSED: errno.ECONNREFUSED, DialFault.TIMEOUT: errno.ETIMEDOUT}
MSG_WAITALL: Final = int(socket.MSG_WAITALL)
NO_LINGER: Final = struct.pack("ii", 1, 0)  # SO_LINGER with a time of zero, which makes ``close`` send a reset


def connect_error(failure: DialFailed) -> int:
    return CONNECT_ERRORS.get(failure.fault, errno.EHOSTUNREACH)


class TcpSocket(SimSocket):
    """A stream socket. It shares the ports of its machine with the nodes there."""

    def _set_up(self, kernel: Kernel) -> None:
        super()._set_up(kernel)
        self.backlog: deque[Connection] | None = None  # while it listens
        self._dial: Dial | None = None  # while it connects
        self._connection: Connection | None = None

    @classmethod
    def take_over(cls, old: TcpSocket) -> Self:
        """Return a socket that has the descriptor and the state of ``old``, which is closed from now on."""
        if old._dial is not None:
            raise NotSimulated("TLS on a socket that is still connecting is not simulated: wait for the connection")
        new = _socket.socket.__new__(cls)
        vars(new).update(vars(old))
        new._io_refs = 0
        new._closed = False
        old.kernel.replace(old, new)
        old.is_open = False
        if new._connection is not None:
            new._connection.on_change = new._on_change
        if new.backlog is not None:
            _update_listening_port(new.kernel, new.local.port)
        return new

    def is_readable(self) -> bool:
        if self._connection is not None:
            return self._connection.is_readable()
        return bool(self.backlog or self._error)

    def is_writable(self) -> bool:
        if self._connection is not None:
            return self._connection.is_writable()
        return self._dial is None and self.backlog is None

    def listen(self, backlog: int = 0) -> None:
        self._check_open()
        self._ensure_port()
        if self.backlog is None:
            self.backlog = deque()
            _update_listening_port(self.kernel, self.local.port)

    def on_conduit(self, conduit: SimConduit) -> None:
        if self.backlog is None or len(self.backlog) >= BACKLOG_MAX:
            conduit.close(RESET)
            return
        self.backlog.append(Connection(conduit))
        self._on_change()

    def accept(self) -> tuple[TcpSocket, Any]:
        return self.call_when(lambda: self.backlog is None or bool(self.backlog), self._accept_next)

    def _accept_next(self) -> tuple[TcpSocket, Any]:
        if not self.backlog:
            raise os_error(errno.EINVAL if self.backlog is None else errno.EAGAIN)
        connection = self.backlog.popleft()
        accepted = TcpSocket.open(self.kernel, self.family, self.proto)
        accepted.local = Address(*split(connection.conduit.flow.far.remote))
        accepted._options.update(self._options)
        accepted._attach(connection, Address(*split(connection.conduit.remote)))
        return accepted, accepted.getpeername()

    def _connect(self, address: Any) -> None:
        self._check_open()
        if self._connection is not None or self.backlog is not None:
            raise os_error(errno.EISCONN)
        if self._dial is not None:
            raise os_error(errno.EALREADY)
        resolver = self.kernel.kernels.resolver
        try:
            host, port = self._resolve(address)
        except socket.gaierror:
            resolver.on_unknown_host(address[1])
            raise
        target, own_host = self.kernel.route(host)
        if own_host == LOOPBACK:
            dialled = f"localhost:{port} on {self.kernel.machine.name}"
        else:
            dialled = f"{host if target is None else target.name}:{port}"
        resolver.dials.on_dial(dialled, target, port, is_local=own_host == LOOPBACK)
        self._ensure_port()
        self.local = Address(own_host, self.local.port)
        peer = Address(LOOPBACK if host == ANY else host, port)
        self._dial = Dial(
            self.kernel.network,
            self.kernel.process,
            f"{peer.host}:{peer.port}",
            partial(self._on_dialed, peer, dialled),
            CONNECT_NS,
            origin=f"{own_host}:{self.local.port}",
            target=target,
        )
        if self.timeout == 0:
            raise os_error(errno.EINPROGRESS)
        self.call_when(lambda: self._dial is None, lambda: None)
        if self._connection is None:
            raise os_error(self._take_error())

    def _on_dialed(self, peer: Address, dialled: str, outcome: Conduit | DialFailed) -> None:
        self._dial = None
        if isinstance(outcome, DialFailed):
            self._error = connect_error(outcome)
        else:
            assert isinstance(outcome, SimConduit)
            self.kernel.kernels.resolver.dials.on_connected(dialled)
            self._attach(Connection(outcome), peer)
        self._on_change()

    def _attach(self, connection: Connection, peer: Address) -> None:
        self._connection = connection
        self.peer = peer
        connection.on_change = self._on_change
        self._apply_options()

    def _wait_flags(self, flags: int) -> int:
        """A call never waits at a socket that neither has a connection nor is getting one."""
        return flags | MSG_DONTWAIT if self._connection is None and self._dial is None else flags

    def _established(self) -> Connection:
        if self._connection is None:
            raise os_error(errno.EAGAIN if self._dial is not None else self._take_error() or errno.ENOTCONN)
        return self._connection

    def send(self, data: Any, flags: int = 0) -> int:
        if self.timeout is not None or flags & MSG_DONTWAIT:
            return self._send_some(data, flags)
        view = memoryview(data).cast("B")  # without a timeout, the call returns only when the kernel has all of it
        sent = self._send_some(view, flags)
        while sent < len(view):
            sent += self._send_some(view[sent:], flags)
        return sent

    def _send_some(self, data: Any, flags: int, began: int | None = None) -> int:
        if type(data) is not bytes:
            data = bytes(memoryview(data).cast("B")[:SEND_BYTES_MAX])
        return self.call_when(self.is_writable, partial(self._send_now, data), self._wait_flags(flags), began)

    def _send_now(self, data: bytes) -> int:
        connection = self._established()
        on_send = self.kernel.network.loop.on_send
        if on_send is not None and not self._is_closing:  # a fault would strike the thread that closes
            on_send(connection.conduit.flow)
        return connection.send(data)

    def recv(self, size: int, flags: int = 0) -> bytes:
        if flags and flags & MSG_WAITALL and self.timeout is None:
            return self._receive_all(size)
        # Not ``self.is_readable``, which under TLS also counts the records that OpenSSL has.
        is_ready = partial(TcpSocket.is_readable, self)
        peek = bool(flags and flags & socket.MSG_PEEK)
        return self.call_when(is_ready, lambda: self._established().receive(size, peek=peek), self._wait_flags(flags))

    def _receive_all(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            piece = self.recv(size - len(data))
            if not piece:
                break
            data += piece
        return data

    def recvfrom(self, size: int, flags: int = 0) -> tuple[bytes, Any]:
        return self.recv(size, flags), None

    def shutdown(self, how: int) -> None:
        self._check_open()
        if self.backlog is not None:  # programs end a thread's ``accept`` in this way
            self._stop_listening()
        elif self._connection is None:
            raise os_error(errno.ENOTCONN)
        else:
            self._connection.shutdown(reading=how != socket.SHUT_WR, writing=how != socket.SHUT_RD)

    def _stop_listening(self) -> None:
        backlog = self.backlog or ()
        self.backlog = None
        _update_listening_port(self.kernel, self.local.port)
        for connection in backlog:
            connection.close(reset=True)
        self.wake_waiting()

    def release(self) -> None:
        if not self.is_open:
            return
        super().release()
        if self._dial is not None:
            self._dial.cancel()
        if self._connection is not None:
            self._connection.close(reset=self._options.get((socket.SOL_SOCKET, socket.SO_LINGER)) == NO_LINGER)
            self.kernel.linger(self._connection.conduit.flow)
        if self.backlog is not None:
            self._stop_listening()

    def has_error(self) -> bool:
        return bool(self._error if self._connection is None else self._connection.error)

    def _take_error(self) -> int:
        return super()._take_error() if self._connection is None else self._connection.take_error()

    def setsockopt(self, level: int, option: int, value: Any, length: int = 0) -> None:
        super().setsockopt(level, option, value)
        self._apply_options()

    def _apply_options(self) -> None:
        if self._connection is None:
            return
        self._connection.conduit.flow.give_up_ns = self._tcp_option("TCP_USER_TIMEOUT", 0) * MILLISECOND or GIVE_UP_NS
        probing = None
        if self._options.get((socket.SOL_SOCKET, socket.SO_KEEPALIVE)):
            probing = Probing(
                idle_s=self._tcp_option("TCP_KEEPIDLE", 7200),
                interval_s=self._tcp_option("TCP_KEEPINTVL", 75),
                misses_max=self._tcp_option("TCP_KEEPCNT", 9),
            )
        self._connection.keep_alive(probing)

    def _tcp_option(self, name: str, default: int) -> int:
        option = getattr(socket, name, -1)  # macOS lacks some
        return self._options.get((socket.IPPROTO_TCP, option)) or default


def connected_pair(kernel: Kernel) -> tuple[TcpSocket, TcpSocket]:
    """``socket.socketpair``: two sockets that are connected over loopback."""
    path = kernel.network.path(kernel.machine, kernel.machine)
    path.dials += 1
    label = f"{path.name}#{path.dials}"
    one = TcpSocket.open(kernel, socket.AF_INET, 0)
    other = TcpSocket.open(kernel, socket.AF_INET, 0)
    one.bind((LOOPBACK, 0))
    other.bind((LOOPBACK, 0))
    near = SimConduit(kernel.process, f"{LOOPBACK}:{other.local.port}", b"", path, label)
    far = SimConduit(kernel.process, f"{LOOPBACK}:{one.local.port}", b"", path, label)
    near.flow.far = far
    far.flow.far = near
    one._attach(Connection(near), other.local)
    other._attach(Connection(far), one.local)
    return one, other


def _update_listening_port(kernel: Kernel, port: int) -> None:
    """Open ``port`` for the sockets that listen on it now, or close it if there are none."""
    bound = kernel.bound_to(socket.SOCK_STREAM, port)
    listeners = [sock for sock in bound if isinstance(sock, TcpSocket) and sock.backlog is not None]

    def on_conduit(conduit: Conduit) -> None:
        assert isinstance(conduit, SimConduit)
        host, _ = split(conduit.flow.far.remote)
        matching = [sock for sock in listeners if sock.local.host in (ANY, host)]
        if matching:
            # An IPv4 listener takes precedence over an IPv6 listener on the same port.
            min(matching, key=lambda sock: sock.family).on_conduit(conduit)
        else:
            conduit.close(RESET)

    if listeners:
        ListeningPort(kernel.process, port, all(is_loopback(sock.local.host) for sock in listeners), on_conduit)
    else:
        kernel.machine.listeners.pop(port, None)
