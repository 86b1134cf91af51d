"""A simulated TCP socket: listening, connecting, and the calls on a connection."""

import errno
import socket
import struct
import threading
from collections import deque
from functools import partial
from typing import Any, Final

from gossamer.sim.machine.dial import Dial, SelectivePort, split
from gossamer.sim.machine.stream import RESET, WINDOW_BYTES, SimConduit
from gossamer.sim.sockets.connection import GIVE_UP_NS, Connection, Probing, os_error
from gossamer.sim.sockets.kernel import MSG_DONTWAIT, MSG_PEEK, Kernel, StreamSocket
from gossamer.sim.sockets.names import ANY, IPV4, IPV6, LOOPBACK, Address, is_loopback
from gossamer.transport.base import MILLISECOND, SECOND, Conduit, DialFailed, DialFault

CONNECT_NS: Final = 127 * SECOND  # Linux with tcp_syn_retries = 6
BACKLOG_MAX: Final = 4096  # Linux' somaxconn
SEND_BYTES_MAX: Final = 2 * WINDOW_BYTES  # one call never takes more, so the rest of a large buffer is not copied
CONNECT_ERRORS: Final = {DialFault.REFUSED: errno.ECONNREFUSED, DialFault.TIMEOUT: errno.ETIMEDOUT}
IPV6_LOOPBACK: Final = "::1"
NO_LINGER: Final = struct.pack("ii", 1, 0)  # SO_LINGER with a time of zero, which makes ``close`` send a reset


def connect_error(failure: DialFailed) -> int:
    return CONNECT_ERRORS.get(failure.fault, errno.EHOSTUNREACH)


class TcpSocket(StreamSocket):
    """A stream socket. It shares the ports of its machine with the nodes there."""

    def __init__(self, kernel: Kernel, family: int, proto: int) -> None:
        super().__init__(kernel, family, proto)
        self.backlog: deque[Connection] | None = None  # while it listens
        self._dial: Dial | None = None  # while it connects
        self._dialer: object = None  # the thread that has called ``connect``
        self._connection: Connection | None = None
        self._has_ephemeral_port = False  # ``connect`` has chosen it; those are reused without TIME_WAIT

    @property
    def is_listening(self) -> bool:
        return self.backlog is not None

    def has_input(self) -> bool:
        if self._connection is not None:
            return self._connection.is_readable()
        return bool(self.backlog or self._error)

    def is_writable(self) -> bool:
        if self._connection is not None:
            return self._connection.is_writable()
        return self._dial is None and self.backlog is None

    def listen(self) -> None:
        self._ensure_port()
        if self.backlog is None:
            self.kernel.check_port(self, *self.local)  # with SO_REUSEADDR, another socket may have been bound there too
            self.backlog = deque()
            _update_listening_port(self.kernel, self.local.port)

    def on_conduit(self, conduit: SimConduit) -> None:
        if self.backlog is None or len(self.backlog) >= BACKLOG_MAX:
            conduit.close(RESET)
            return
        self.backlog.append(Connection(conduit))
        self.on_change()

    def accept(self, timeout: float | None) -> TcpSocket:
        accepted = self.call_when(lambda: self.backlog is None or bool(self.backlog), self._accept_next, timeout)
        if timeout != 0:
            accepted._wait_for_own_dial()
        return accepted

    def _wait_for_own_dial(self) -> None:
        """If the accepting thread has made the other end too, wait until that end is connected.

        The simulated handshake has no third packet, so the listener is served first. Only a thread that makes a pair of
        sockets in this way can tell, and it uses both at once.
        """
        assert self.peer is not None
        for other in self.kernel.bound_to(socket.SOCK_STREAM, self.peer.port):
            if isinstance(other, TcpSocket) and other.local == self.peer and other._dialer == self._calling_thread():
                other._wait_for_dial()

    def _wait_for_dial(self) -> None:
        if self._dial is not None:
            self.kernel.kernels.wait([self], lambda: self._dial is None or not self.is_open, None)

    def _calling_thread(self) -> object:
        return self.kernel.kernels.table(), threading.get_ident()  # all main threads are one real thread

    def _accept_next(self) -> TcpSocket:
        if not self.backlog:
            raise os_error(errno.EINVAL if self.backlog is None else errno.EAGAIN)
        connection = self.backlog.popleft()
        accepted = TcpSocket(self.kernel, self.family, self.proto)
        accepted.local, accepted.versions = _destination(connection.conduit.flow.far.remote)
        self.kernel.add_accepted(accepted)
        accepted.options.inherit(self.options)
        accepted._attach(connection, Address(*split(connection.conduit.remote)))
        return accepted

    def connect(self, address: Any, timeout: float | None) -> None:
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
        versions = self._versions_towards(address, host)
        target, own_host = self.kernel.route(host)
        if real := self.kernel.kernels.shared_server(self.kernel.machine, Address(host, port)):
            target = real
            dialled = real.name
        elif own_host == LOOPBACK:
            dialled = f"localhost:{port} on {self.kernel.machine.name}"
        else:
            dialled = f"{host if target is None else target.name}:{port}"
        if real is None:
            resolver.dials.on_dial(dialled, target, port, is_local=own_host == LOOPBACK)
        self._has_ephemeral_port |= not self.local.port
        self._ensure_port()
        self.local = Address(own_host, self.local.port)
        self.versions = versions
        peer = Address(LOOPBACK if host == ANY else host, port)
        self._dialer = self._calling_thread()
        self._dial = Dial(
            self.kernel.network,
            self.kernel.process,
            f"{IPV6_LOOPBACK if versions == IPV6 else peer.host}:{peer.port}",
            partial(self._on_dialed, peer, dialled),
            CONNECT_NS,
            origin=f"{own_host}:{self.local.port}",
            target=target,
        )
        if timeout == 0:
            raise os_error(errno.EINPROGRESS)
        self.call_when(lambda: self._dial is None, lambda: None, timeout, limit_option=socket.SO_SNDTIMEO)
        if self._connection is None:
            raise os_error(self.take_error())

    def _on_dialed(self, peer: Address, dialled: str, outcome: Conduit | DialFailed) -> None:
        self._dial = None
        if isinstance(outcome, DialFailed):
            self._error = connect_error(outcome)
        else:
            assert isinstance(outcome, SimConduit)
            self.kernel.kernels.resolver.dials.on_connected(dialled)
            self._attach(Connection(outcome), peer)
        self.on_change()

    def _attach(self, connection: Connection, peer: Address) -> None:
        self._connection = connection
        self.peer = peer
        connection.on_change = self.on_change
        self._apply_options()

    def _wait_flags(self, flags: int) -> int:
        """A call never waits at a socket that neither has a connection nor is getting one."""
        return flags | MSG_DONTWAIT if self._connection is None and self._dial is None else flags

    def _established(self) -> Connection:
        if self._connection is None:
            raise os_error(errno.EAGAIN if self._dial is not None else self.take_error() or errno.ENOTCONN)
        return self._connection

    def send_some(self, data: Any, flags: int, timeout: float | None, began: int | None = None) -> int:
        if type(data) is not bytes:
            data = bytes(memoryview(data).cast("B")[:SEND_BYTES_MAX])
        send_now = partial(self._send_now, data)
        return self.call_when(self.is_writable, send_now, timeout, self._wait_flags(flags), began, socket.SO_SNDTIMEO)

    def _send_now(self, data: bytes) -> int:
        connection = self._established()
        on_send = self.kernel.network.loop.on_send
        if on_send is not None:
            on_send(connection.conduit.flow)
        return connection.send(data)

    def receive_some(self, size: int, flags: int, timeout: float | None) -> bytes:
        peek = bool(flags & MSG_PEEK)

        def receive_now() -> bytes:
            return self._established().receive(size, peek=peek)

        return self.call_when(self.has_input, receive_now, timeout, self._wait_flags(flags))

    def shutdown(self, how: int) -> None:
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
        super().release()
        if self._dial is not None:
            self._dial.cancel()
        if self._connection is not None:
            is_reset = self.options.raw(socket.SOL_SOCKET, socket.SO_LINGER) == NO_LINGER
            if not is_reset and not self._has_ephemeral_port and self._connection.would_enter_time_wait():
                self.kernel.begin_time_wait(self)
            self._connection.close(reset=is_reset)
            self.kernel.linger(self._connection.conduit.flow)
        if self.backlog is not None:
            self._stop_listening()

    def holds_port(self) -> bool:
        return self._connection is not None and not self._connection.has_ended

    def has_error(self) -> bool:
        return bool(self._error if self._connection is None else self._connection.error)

    def take_error(self) -> int:
        return super().take_error() if self._connection is None else self._connection.take_error()

    def setsockopt(self, level: int, option: int, value: Any) -> None:
        super().setsockopt(level, option, value)
        self._apply_options()

    def _apply_options(self) -> None:
        if self._connection is None:
            return
        self._connection.conduit.flow.give_up_ns = self._tcp_option("TCP_USER_TIMEOUT", 0) * MILLISECOND or GIVE_UP_NS
        probing = None
        if self.options.number(socket.SOL_SOCKET, socket.SO_KEEPALIVE):
            probing = Probing(
                idle_s=self._tcp_option("TCP_KEEPIDLE", 7200),
                interval_s=self._tcp_option("TCP_KEEPINTVL", 75),
                misses_max=self._tcp_option("TCP_KEEPCNT", 9),
            )
        self._connection.keep_alive(probing)

    def _tcp_option(self, name: str, default: int) -> int:
        option = getattr(socket, name, -1)  # macOS lacks some
        return self.options.number(socket.IPPROTO_TCP, option) or default


def _destination(dialled: str) -> tuple[Address, frozenset[int]]:
    """Return the address at which a dial arrives, and its version of IP."""
    host, port = split(dialled)
    return (Address(LOOPBACK, port), IPV6) if host == IPV6_LOOPBACK else (Address(host, port), IPV4)


class _Listeners(SelectivePort):
    """The sockets that listen on one port."""

    def __init__(self, kernel: Kernel, port: int, sockets: list[TcpSocket]) -> None:
        super().__init__(kernel.process, port, all(is_loopback(sock.local.host) for sock in sockets), self._hand_over)
        self._sockets = sockets

    def _socket_for(self, dialled: str) -> TcpSocket | None:
        address, versions = _destination(dialled)
        matching = [
            sock for sock in self._sockets if sock.local.host in (ANY, address.host) and versions <= sock.versions
        ]
        return min(matching, key=lambda sock: sock.family, default=None)  # one of IPv4 takes precedence

    def accepts(self, dialled: str) -> bool:
        return self._socket_for(dialled) is not None

    def _hand_over(self, conduit: Conduit) -> None:
        assert isinstance(conduit, SimConduit)
        sock = self._socket_for(conduit.flow.far.remote)
        assert sock is not None
        sock.on_conduit(conduit)


def _update_listening_port(kernel: Kernel, port: int) -> None:
    """Open ``port`` for the sockets that listen on it now, or close it if there are none."""
    bound = kernel.bound_to(socket.SOCK_STREAM, port)
    listeners = [sock for sock in bound if isinstance(sock, TcpSocket) and sock.backlog is not None]
    if listeners:
        _Listeners(kernel, port, listeners)
    else:
        kernel.machine.listeners.pop(port, None)
