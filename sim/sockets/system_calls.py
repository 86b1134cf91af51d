"""What the modules ``socket``, ``ssl`` and ``select`` do in a world. Each function gets the world's loop first."""

from __future__ import annotations

import select
import socket
import ssl
from collections.abc import Callable, Iterable
from typing import Any, Final

from sim.base.errors import NotSimulated
from sim.sockets import certificates
from sim.sockets.base_socket import SimSocket, refuse_blocking
from sim.sockets.kernel import FIRST_DESCRIPTOR
from sim.sockets.loop import KernelLoop, descriptor_of
from sim.sockets.tcp import TcpSocket
from sim.sockets.udp import UdpSocket

NONBLOCK: Final[int] = getattr(socket, "SOCK_NONBLOCK", 0)
TYPE_FLAGS: Final[int] = NONBLOCK | getattr(socket, "SOCK_CLOEXEC", 0)
CLASSES: Final[dict[int, type[SimSocket]]] = {socket.SOCK_STREAM: TcpSocket, socket.SOCK_DGRAM: UdpSocket}
REAL: Final[dict[str, Any]] = dict(vars(select))
POLLIN: Final[int] = REAL.get("POLLIN", 1)
POLLOUT: Final[int] = REAL.get("POLLOUT", 4)
LOOK_UPS: Final = ("getaddrinfo", "getnameinfo", "gethostbyname", "gethostbyname_ex", "gethostbyaddr")


def _new_socket(
    loop: KernelLoop,
    cls: object,
    family: int = socket.AF_INET,
    type: int = socket.SOCK_STREAM,
    proto: int = 0,
    fileno: int | None = None,
) -> SimSocket:
    if cls is not socket.socket:
        raise NotSimulated(f"{cls}: blocking TLS sockets and other subclasses are not simulated. Use asyncio's")
    if family == getattr(socket, "AF_UNIX", None):
        loop.create_unix_connection()
    simulated = CLASSES.get(type & ~TYPE_FLAGS)
    if simulated is None or family not in (socket.AF_INET, socket.AF_INET6) or fileno is not None:
        raise NotSimulated("raw sockets and sockets from a file descriptor are not simulated: use TCP or UDP")
    sock = simulated.open(loop.kernels.of(loop.kernels.current_machine()), family, proto)
    sock.setblocking(not type & NONBLOCK)
    return sock


class Poll:
    """``select.poll`` without waiting. Pools use it to find the idle connections that the server has closed."""

    def __init__(self, loop: KernelLoop) -> None:
        self._loop = loop
        self._masks: dict[int, int] = {}

    def register(self, file: Any, mask: int = POLLIN | POLLOUT) -> None:
        self._masks[descriptor_of(file)] = mask

    modify = register

    def unregister(self, file: Any) -> None:
        del self._masks[descriptor_of(file)]

    def poll(self, timeout: float | None = None) -> list[tuple[int, int]]:
        if _are_real(self._masks):
            real = REAL["poll"]()
            for descriptor, mask in self._masks.items():
                real.register(descriptor, mask)
            return list(real.poll(timeout))
        found = {descriptor: _events(self._loop, descriptor) & mask for descriptor, mask in self._masks.items()}
        _check_no_wait(any(found.values()), timeout)
        return [(descriptor, events) for descriptor, events in found.items() if events]


def _select(
    loop: KernelLoop, readers: list[Any], writers: list[Any], others: list[Any], timeout: float | None = None
) -> Any:
    if _are_real([*readers, *writers, *others]):
        return REAL["select"](readers, writers, others, timeout)
    readable = [file for file in readers if _events(loop, file) & POLLIN]
    writable = [file for file in writers if _events(loop, file) & POLLOUT]
    _check_no_wait(bool(readable or writable), timeout)
    return readable, writable, []


def _are_real(files: Iterable[Any]) -> bool:
    """C drivers and debuggers keep working."""
    return all(descriptor_of(file) < FIRST_DESCRIPTOR for file in files)


def _events(loop: KernelLoop, file: Any) -> int:
    sock = loop.socket_of(file)
    return POLLIN * sock.is_readable() | POLLOUT * sock.is_writable()


def _check_no_wait(is_ready: bool, timeout: float | None) -> None:
    if not is_ready and timeout != 0:
        raise NotSimulated("blocking on sockets in select or poll is not simulated: use loop.add_reader")


def _look_up(name: str) -> Callable[..., Any]:
    return lambda loop, *args, **options: getattr(loop.kernels.resolver, name)(*args, **options)


SYSTEM_CALLS: Final[tuple[tuple[Any, str, Callable[..., Any]], ...]] = (  # owner, attribute, replacement
    (socket.socket, "__new__", _new_socket),
    (socket, "socketpair", KernelLoop.create_unix_connection),
    (socket, "create_connection", lambda *args, **options: refuse_blocking("create_connection")),
    (socket, "gethostname", lambda loop: loop.kernels.current_machine().name),
    *((socket, name, _look_up(name)) for name in LOOK_UPS),
    (ssl.SSLContext, "wrap_bio", certificates.wrap_bio),
    (ssl.SSLObject, "do_handshake", certificates.do_handshake),
    (select, "poll", Poll),
    (select, "select", _select),
)
