"""The addresses and options of a supervised server's TCP sockets, which are really Unix sockets.

The supervisor passes each such call here, with a copy of the socket. Listeners get a path in a folder that belongs to
this run, so the network of the server is whatever this module connects.
"""

import ctypes
import errno
import itertools
import os
import socket
import struct
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import NamedTuple

from gossamer.sim.servers.session import Session
from gossamer.sim.sockets.options import INTEGER, Options
from gossamer.transport.bounded_dict import BoundedDict

BACKLOG = 4096  # the most that Linux allows in a new network namespace
SOCKETS_MAX = 100_000  # the kernel does not report a last close, so the least recently used are forgotten
EPHEMERAL_PORTS = range(32768, 61000)
DNS_PORT = 53
LOOPBACK = IPv4Address("127.0.0.1")
# The numbers of system calls on x86-64
_SOCKET, _CONNECT, _ACCEPT, _SENDTO, _BIND, _LISTEN, _GETSOCKNAME, _GETPEERNAME = 41, 42, 43, 44, 49, 50, 51, 52
_SETSOCKOPT, _GETSOCKOPT, _ACCEPT4 = 54, 55, 288
# Those of Linux, since this module is imported on every system
_AF_UNIX, _AF_INET, _AF_INET6 = 1, 2, 10
_SOL_SOCKET, _IPPROTO_TCP = 1, 6
_ERROR, _KEEPALIVE, _LINGER, _REUSEPORT, _PROTOCOL, _DOMAIN = ((_SOL_SOCKET, it) for it in (4, 9, 13, 15, 38, 39))
# The simulated connection gets these too. Those of TCP are KEEPIDLE, KEEPINTVL, KEEPCNT and USER_TIMEOUT.
_FORWARDED = (_KEEPALIVE, _LINGER, *((_IPPROTO_TCP, option) for option in (4, 5, 6, 18)))
_OPTION_BYTES_MAX = 256


class Address(NamedTuple):
    ip: IPv4Address | IPv6Address  # never an IPv4 address in the form of IPv6
    port: int

    @classmethod
    def unpack(cls, data: bytes) -> Address | None:
        """Read a ``struct sockaddr``. Returns ``None`` for other families."""
        family = int.from_bytes(data[:2], "little")
        if family == _AF_INET and len(data) >= 8:
            return cls(IPv4Address(data[4:8]), int.from_bytes(data[2:4]))
        if family == _AF_INET6 and len(data) >= 24:
            ip = IPv6Address(data[8:24])
            return cls(ip.ipv4_mapped or ip, int.from_bytes(data[2:4]))
        return None

    def pack(self, family: int) -> bytes:
        head = family.to_bytes(2, "little") + self.port.to_bytes(2)
        if family == _AF_INET:
            return head + self.ip.packed + bytes(8)
        ip = self.ip if self.ip.version == 6 else IPv6Address(f"::ffff:{self.ip}")
        return head + bytes(4) + ip.packed + bytes(4)

    @property
    def is_local(self) -> bool:
        return self.ip.is_loopback or self.ip.is_unspecified


class Reply(NamedTuple):
    """The result of a call, which is negative for an error, and the content of its output buffer."""

    result: int = 0
    data: bytes = b""


@dataclass(eq=False)
class _TcpSocket:
    family: int
    local: Address
    peer: Address | None = None
    options: Options = field(default_factory=Options)
    session: Session | None = None  # if its other end is a simulated connection
    path: str = ""  # if it listens
    unaccepted: deque[_TcpSocket] = field(default_factory=deque)  # in the order of the kernel's queue

    def attach(self, session: Session) -> None:
        self.session = session
        session.options = {key: value for key in _FORWARDED if (value := self.options.raw(*key))}


def _call_libc(name: str, *arguments: object) -> int:
    """Return 0 or a negative errno. A ``socket`` object could change the blocking mode, which the server shares."""
    from gossamer.sim.process.linker import libc  # late: it needs Linux

    return -ctypes.get_errno() if getattr(libc, name)(*arguments) else 0


def _at_path(name: str, descriptor: int, path: str) -> int:
    address = struct.pack("H", _AF_UNIX) + os.fsencode(path)
    return _call_libc(name, descriptor, address, len(address))


class ServerSockets:
    """The network of one run of a server.

    ``routes`` has the simulated host and port for each address that it may dial. ``names`` has the host for each IP
    address in its /etc/hosts. ``warn`` takes a subject and a text, or ``None`` if a warning no longer holds.
    """

    def __init__(
        self,
        folder: Path,
        ports: Collection[int],
        routes: Mapping[Address, tuple[str, int]],
        names: Mapping[IPv4Address, str],
        warn: Callable[[str, str | None], None],
    ) -> None:
        self.dialed: deque[tuple[tuple[str, int], Session]] = deque()  # the caller takes them out
        self._folder = folder
        self._own_ports = {*ports}  # a refused connection to one of these is no mistake of the test
        self._routes = routes
        self._names = names
        self._warn = warn
        self._sockets: BoundedDict[int, _TcpSocket] = BoundedDict(SOCKETS_MAX)  # by inode
        self._listeners: list[_TcpSocket] = []  # some may be closed by now
        self._ephemeral_ports = itertools.cycle(EPHEMERAL_PORTS)
        self._session_numbers = itertools.count(1)
        self._listener_numbers = itertools.count(1)
        self._probe = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._outside = socket.socket(socket.AF_UNIX)  # takes the connections that the server opens
        self._outside.bind(str(folder / "outside"))
        self._outside.listen()

    def close(self) -> None:
        self._probe.close()
        self._outside.close()

    # -- listeners ---------------------------------------------------------------------------------------------------

    def open_ports(self) -> set[int]:
        return {listener.local.port for listener in self._open_listeners()}

    def _open_listeners(self) -> list[_TcpSocket]:
        for listener in [*self._listeners]:
            # A socket of the wrong type learns whether the listener still exists, without connecting to it.
            if self._probe.connect_ex(listener.path) != errno.EPROTOTYPE:
                self._listeners.remove(listener)
                Path(listener.path).unlink()
        return self._listeners

    def _listener_for(self, address: Address) -> _TcpSocket | None:
        """Return the best listener on that port. A server that binds only to loopback is meant too."""
        listeners = [listener for listener in self._open_listeners() if listener.local.port == address.port]
        best = min(
            listeners, key=lambda it: (it.local != address, it.local.ip.version != address.ip.version), default=None
        )
        return best if best is not None and len(best.unaccepted) < BACKLOG else None

    def _enqueue(self, listener: _TcpSocket, client_port: int) -> _TcpSocket:
        """Return what the server will accept, once a socket has connected to the listener's path."""
        has_ipv4 = listener.local.ip.version == 4 or listener.local.ip.is_unspecified
        client = LOOPBACK if has_ipv4 else IPv6Address("::1")
        local = listener.local._replace(ip=client) if listener.local.ip.is_unspecified else listener.local
        accepted = _TcpSocket(listener.family, local, Address(client, client_port))
        accepted.options.inherit(listener.options)
        listener.unaccepted.append(accepted)
        return accepted

    def connect(self, port: int) -> Session:
        """Open a connection for a simulated client. It is reset at once if the server does not take it."""
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        session = Session(next(self._session_numbers), sock)
        listener = self._listener_for(Address(LOOPBACK, port))
        if listener is None or sock.connect_ex(listener.path):
            session.has_ended = session.is_reset = True
        else:
            self._enqueue(listener, next(self._ephemeral_ports)).attach(session)
        return session

    # -- the server's calls ------------------------------------------------------------------------------------------

    def on_call(self, number: int, arguments: Sequence[int], data: bytes, descriptors: Sequence[int]) -> Reply | None:
        """Answer a call, or return ``None`` to leave it to the kernel. ``data`` is the content of its input buffer.

        ``descriptors`` has the socket in the call's first argument, and then the one that the call has created.
        """
        inodes = [os.fstat(descriptor).st_ino for descriptor in descriptors]
        if number == _SOCKET:
            family = arguments[0]
            any_ip = IPv4Address(0) if family == _AF_INET else IPv6Address(0)
            self._sockets.set_newest(inodes[0], _TcpSocket(family, Address(any_ip, 0)))
            return None
        sock = self._sockets.get(inodes[0])
        if sock is None:
            return self._on_datagram(number, data) if number in (_CONNECT, _SENDTO) else None
        self._sockets.set_newest(inodes[0], sock)
        if number in (_ACCEPT, _ACCEPT4):
            sock = sock.unaccepted.popleft()
            self._sockets.set_newest(inodes[1], sock)
        if number in (_ACCEPT, _ACCEPT4, _GETPEERNAME):
            return Reply(-errno.ENOTCONN) if sock.peer is None else Reply(data=sock.peer.pack(sock.family))
        if number == _GETSOCKNAME:
            return Reply(data=sock.local.pack(sock.family))
        if number in (_BIND, _CONNECT):
            address = Address.unpack(data)
            if address is None or int.from_bytes(data[:2], "little") != sock.family:
                return Reply(-errno.EAFNOSUPPORT)
            return Reply(self._bind(sock, address) if number == _BIND else self._dial(sock, address, descriptors[0]))
        if number == _LISTEN:
            return Reply(self._listen(sock, descriptors[0]))
        if number == _SETSOCKOPT:
            return _set_option(sock, (arguments[1], arguments[2]), data)
        if number == _GETSOCKOPT:
            return _get_option(sock, (arguments[1], arguments[2]))
        return None if number == _SENDTO else Reply(-_take_error(sock))  # a read has come to the end

    def _is_in_use(self, sock: _TcpSocket, address: Address) -> bool:
        return any(
            other.local.port == address.port
            and other.local.ip.version == address.ip.version
            and (other.local.ip == address.ip or other.local.ip.is_unspecified or address.ip.is_unspecified)
            and not (other.options.number(*_REUSEPORT) and sock.options.number(*_REUSEPORT))
            for other in self._open_listeners()
        )

    def _bind(self, sock: _TcpSocket, address: Address) -> int:
        if sock.local.port:
            return -errno.EINVAL
        if self._is_in_use(sock, address):
            return -errno.EADDRINUSE
        sock.local = Address(address.ip, address.port or next(self._ephemeral_ports))
        return 0

    def _listen(self, sock: _TcpSocket, descriptor: int) -> int:
        if sock.path:
            return 0
        local = Address(sock.local.ip, sock.local.port or next(self._ephemeral_ports))
        if self._is_in_use(sock, local):
            return -errno.EADDRINUSE
        path = str(self._folder / str(next(self._listener_numbers)))
        if error := _at_path("bind", descriptor, path) or _call_libc("listen", descriptor, BACKLOG):
            return error
        sock.local = local
        sock.path = path
        self._listeners.append(sock)
        self._own_ports.add(local.port)
        self._warn(f"address localhost:{local.port}", None)
        return 0

    def _dial(self, sock: _TcpSocket, address: Address, descriptor: int) -> int:
        if sock.peer is not None or sock.path:
            return -errno.EISCONN
        port = sock.local.port or next(self._ephemeral_ports)
        is_own = address.is_local and address.port in self._own_ports
        target = self._routes.get(Address(LOOPBACK, address.port) if address.is_local else address)
        if is_own:
            listener = self._listener_for(address)
            if listener is None or _at_path("connect", descriptor, listener.path):
                return -errno.ECONNREFUSED
            self._enqueue(listener, port)
        elif target is not None:
            if error := _at_path("connect", descriptor, self._outside.getsockname()):
                return error
            session = Session(next(self._session_numbers), self._outside.accept()[0])
            session.socket.setblocking(False)
            sock.attach(session)
            self.dialed.append((target, session))
        else:
            shown = self._describe(address)
            self._warn(f"address {shown}", f'could not connect to {shown}, which reaches=["HOST:PORT"] does not name')
            return -errno.ECONNREFUSED if address.is_local else -errno.ENETUNREACH
        sock.local = Address(LOOPBACK if address.ip.version == 4 else IPv6Address("::1"), port)
        sock.peer = address
        return 0

    def _on_datagram(self, number: int, data: bytes) -> Reply | None:
        """Warn of UDP. A ``connect`` alone sends nothing, and the C library uses it to sort addresses."""
        address = Address.unpack(data)
        if address is not None and address.port == DNS_PORT:
            self._warn("DNS", 'could not look up a name, which reaches=["HOST:PORT"] does not name')
            return Reply(-errno.ENETUNREACH)
        if address is not None and number == _SENDTO:
            self._warn("UDP", f"uses UDP, which reaches no other program. It has sent to {self._describe(address)}")
        return None

    def _describe(self, address: Address) -> str:
        ip = address.ip
        host = f"[{ip}]" if isinstance(ip, IPv6Address) else self._names.get(ip, str(ip))
        return f"{'localhost' if address.is_local else host}:{address.port}"


def _take_error(sock: _TcpSocket) -> int:
    if sock.session is None or not sock.session.is_reset:
        return 0
    sock.session = None  # as on Linux, an error is reported once
    return errno.ECONNRESET


def _is_of_tcp(key: tuple[int, int]) -> bool:
    """Whether a Unix socket lacks this option, or would not act on it."""
    return key[0] != _SOL_SOCKET or key in (_KEEPALIVE, _LINGER, _REUSEPORT)


def _set_option(sock: _TcpSocket, key: tuple[int, int], data: bytes) -> Reply | None:
    if not _is_of_tcp(key):
        return None
    try:
        sock.options.set(*key, data)
    except OSError:
        return Reply(-errno.EINVAL)
    if key in _FORWARDED and sock.session is not None:
        sock.session.options[key] = data
    return Reply()


def _get_option(sock: _TcpSocket, key: tuple[int, int]) -> Reply | None:
    if key == _ERROR:
        return Reply(data=INTEGER.pack(error)) if (error := _take_error(sock)) else None
    if key in (_DOMAIN, _PROTOCOL):
        return Reply(data=INTEGER.pack(sock.family if key == _DOMAIN else _IPPROTO_TCP))
    if not _is_of_tcp(key):
        return None
    # Zeros stand for what is not simulated, such as TCP_INFO.
    return Reply(data=sock.options.raw(*key) or INTEGER.pack(sock.options.number(*key)).ljust(_OPTION_BYTES_MAX, b"\0"))
