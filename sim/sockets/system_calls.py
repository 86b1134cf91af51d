"""Replacements for functions of ``socket``, ``ssl`` and ``select``. The first argument of each is the world's loop."""

import _socket
import errno
import operator
import os
import select
import socket
import ssl
import stat
from collections.abc import Callable
from typing import Any, Final

from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.sockets import certificates, polling, tls
from gossamer.sim.sockets.connection import os_error
from gossamer.sim.sockets.descriptors import Descriptor
from gossamer.sim.sockets.kernel import SimSocket
from gossamer.sim.sockets.loop import KernelLoop
from gossamer.sim.sockets.socket_objects import SocketState
from gossamer.sim.sockets.tcp import TcpSocket
from gossamer.sim.sockets.udp import UdpSocket
from gossamer.sim.sockets.unix import AF_UNIX, UnixSocket

NONBLOCK: Final[int] = getattr(socket, "SOCK_NONBLOCK", 0)
TYPE_FLAGS: Final[int] = NONBLOCK | getattr(socket, "SOCK_CLOEXEC", 0)
CLASSES: Final[dict[tuple[int, int], type[SimSocket]]] = {  # by family and type
    (socket.AF_INET, socket.SOCK_STREAM): TcpSocket,
    (socket.AF_INET6, socket.SOCK_STREAM): TcpSocket,
    (socket.AF_INET, socket.SOCK_DGRAM): UdpSocket,
    (socket.AF_INET6, socket.SOCK_DGRAM): UdpSocket,
    (AF_UNIX, socket.SOCK_STREAM): UnixSocket,
}
LOOK_UPS: Final = ("getaddrinfo", "getnameinfo", "gethostbyname", "gethostbyname_ex", "gethostbyaddr")


def _open_socket(
    loop: KernelLoop,
    sock: socket.socket,
    family: int = socket.AF_INET,
    type: int = socket.SOCK_STREAM,
    proto: int = 0,
    fileno: int | None = None,
) -> None:
    timeout = socket.getdefaulttimeout()
    if fileno is not None:
        SocketState(sock, _existing_socket(loop, fileno), timeout)
        return
    kind = CLASSES.get((operator.index(family), operator.index(type) & ~TYPE_FLAGS))
    if kind is None:
        raise NotSimulated(
            f"sockets of family {family!r} and type {type!r} are not simulated: use TCP, UDP or a Unix stream socket"
        )
    file = kind(loop.kernels.current(), int(family), operator.index(proto))
    SocketState(sock, loop.kernels.table().add(file), 0.0 if type & NONBLOCK else timeout)


def _existing_socket(loop: KernelLoop, number: int) -> Descriptor:
    if operator.index(number) < 0:
        raise ValueError("negative file descriptor")
    descriptor = loop.kernels.table().lookup(number)
    if descriptor is None and stat.S_ISSOCK(os.fstat(number).st_mode):
        raise NotSimulated(f"the real file descriptor {number} is not simulated: create the socket inside the program")
    if descriptor is None or descriptor.table is None or not isinstance(descriptor.file, SimSocket):
        raise os_error(errno.ENOTSOCK)
    descriptor.table.move_to_end(descriptor)
    return descriptor


def _new_pair(loop: KernelLoop, family: object = None, type: int = socket.SOCK_STREAM, proto: int = 0) -> Any:
    if type & ~TYPE_FLAGS != socket.SOCK_STREAM:
        raise NotSimulated("a pair of datagram sockets is not simulated: use UDP on localhost")
    table = loop.kernels.table()
    ends = tuple(socket.socket(fileno=table.add(file).number) for file in UnixSocket.pair(loop.kernels.current()))
    if type & NONBLOCK:
        for end in ends:
            end.setblocking(False)
    return ends


def _look_up(name: str) -> Callable[..., Any]:
    return lambda loop, *args, **options: getattr(loop.kernels.resolver, name)(*args, **options)


SYSTEM_CALLS: Final[tuple[tuple[Any, str, Callable[..., Any]], ...]] = (  # owner, attribute, replacement
    (_socket.socket, "__init__", _open_socket),
    (_socket, "socketpair", _new_pair),  # for libraries that have bound the next one at their import
    (socket, "socketpair", _new_pair),
    (socket, "gethostname", lambda loop: loop.kernels.current_machine().name),
    *((socket, name, _look_up(name)) for name in LOOK_UPS),
    (ssl.SSLContext, "wrap_bio", certificates.wrap_bio),
    (ssl.SSLContext, "_wrap_socket", lambda _, *args, **options: tls.TlsStream(*args, **options)),
    (ssl.SSLObject, "do_handshake", certificates.do_handshake),
    (select, "select", polling.wait_for_any),
    (select, "poll", polling.Poll),
)
