"""Replacements for functions of ``socket``, ``ssl`` and ``select``. The first argument of each is the world's loop."""

from __future__ import annotations

import select
import socket
import ssl
from collections.abc import Callable
from typing import Any, Final, cast

from sim.base.errors import NotSimulated
from sim.sockets import certificates, polling, tls
from sim.sockets.kernel import SimSocket
from sim.sockets.loop import KernelLoop
from sim.sockets.tcp import TcpSocket, connected_pair
from sim.sockets.udp import UdpSocket

NONBLOCK: Final[int] = getattr(socket, "SOCK_NONBLOCK", 0)
TYPE_FLAGS: Final[int] = NONBLOCK | getattr(socket, "SOCK_CLOEXEC", 0)
CLASSES: Final[dict[int, type[SimSocket]]] = {socket.SOCK_STREAM: TcpSocket, socket.SOCK_DGRAM: UdpSocket}
LOOK_UPS: Final = ("getaddrinfo", "getnameinfo", "gethostbyname", "gethostbyname_ex", "gethostbyaddr")


def _new_socket(
    loop: KernelLoop,
    cls: type[socket.socket],
    family: int = socket.AF_INET,
    type: int = socket.SOCK_STREAM,
    proto: int = 0,
    fileno: int | None = None,
) -> SimSocket:
    if issubclass(cls, ssl.SSLSocket):
        plain = loop.socket_of(fileno)
        assert isinstance(plain, TcpSocket)  # ``SSLSocket`` has refused any other
        return tls.simulated_class(cast(Any, cls)).take_over(plain)
    if cls is not socket.socket:
        raise NotSimulated(f"{cls}: subclasses of socket.socket are not simulated. Replace this one in the test")
    if family == getattr(socket, "AF_UNIX", None):
        loop.create_unix_connection()
    simulated = CLASSES.get(type & ~TYPE_FLAGS)
    if simulated is None or family not in (socket.AF_INET, socket.AF_INET6) or fileno is not None:
        raise NotSimulated("raw sockets and sockets from a file descriptor are not simulated: use TCP or UDP")
    sock = simulated.open(loop.kernels.of(loop.kernels.current_machine()), family, proto)
    if type & NONBLOCK:
        sock.setblocking(False)
    return sock


def _new_pair(loop: KernelLoop, family: object = None, type: int = socket.SOCK_STREAM, proto: int = 0) -> Any:
    if type != socket.SOCK_STREAM:
        raise NotSimulated("a pair of datagram sockets is not simulated: use UDP on localhost")
    return connected_pair(loop.kernels.of(loop.kernels.current_machine()))


def _look_up(name: str) -> Callable[..., Any]:
    return lambda loop, *args, **options: getattr(loop.kernels.resolver, name)(*args, **options)


SYSTEM_CALLS: Final[tuple[tuple[Any, str, Callable[..., Any]], ...]] = (  # owner, attribute, replacement
    (socket.socket, "__new__", _new_socket),
    (socket, "socketpair", _new_pair),
    (socket, "gethostname", lambda loop: loop.kernels.current_machine().name),
    *((socket, name, _look_up(name)) for name in LOOK_UPS),
    (ssl.SSLContext, "wrap_bio", certificates.wrap_bio),
    (ssl.SSLContext, "_wrap_socket", lambda _, *args, **options: tls.TlsStream(*args, **options)),
    (ssl.SSLObject, "do_handshake", certificates.do_handshake),
    (select, "select", polling.wait_for_any),
    (select, "poll", polling.Poll),
    (select, "epoll", polling.Epoll),
)
