"""Creates TCP sockets for links: one port for IPv4 and IPv6, no delay (Nagle), short queues."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
from collections.abc import Sequence

from .host_names import NAMES, Names, Place
from .process_forks import hold
from .system.network import allow_restart

BACKLOG = 256  # accepted by the kernel and not yet by us
UNSENT_BYTES = 256 << 10  # kernel send queue: deep enough for a LAN, shallow enough that control overtakes soon
_SILENCE_MS = 10_000  # a cut cable ends a socket that has data to send; membership notices far earlier


async def open_listeners(hosts: Sequence[str], port: int, names: Names = NAMES) -> list[socket.socket]:
    """Listening sockets at each of ``hosts``, all on one port. Raises ``OSError`` when that port is taken, and
    ``socket.gaierror`` for a name that is not known.

    Several hosts are IPv4 and IPv6 of the same thing: a family this host does not have is left out, one must work.
    """
    targets = dict.fromkeys([place for host in hosts for place in await names.find(host, flags=socket.AI_PASSIVE)])
    for attempt in range(8):  # port 0: the first family's port may be taken in the second
        try:
            return _listen_all(list(targets), port)
        except OSError as failed:
            if port or failed.errno != errno.EADDRINUSE or attempt == 7:
                raise
    raise AssertionError("unreachable")


def _listen_all(targets: Sequence[Place], port: int) -> list[socket.socket]:
    opened: list[socket.socket] = []
    missing: OSError | None = None
    try:
        for place in targets:
            try:
                listener = _listen(place.family, place.address(port))
            except OSError as failed:
                if failed.errno not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
                    raise
                missing = failed
                continue
            opened.append(listener)
            port = listener.getsockname()[1]
    except OSError:
        for listener in opened:
            listener.close()
        raise
    if not opened:
        raise missing or OSError(errno.EADDRNOTAVAIL, "no such address on this host")
    return opened


def _listen(family: int, address: tuple[object, ...]) -> socket.socket:
    listener = hold(socket.socket(family, socket.SOCK_STREAM))
    try:
        listener.setblocking(False)
        allow_restart(listener)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listener.bind(address)
        listener.listen(BACKLOG)
    except OSError:
        listener.close()
        raise
    return listener


def tune_socket(sock: socket.socket) -> None:
    """No Nagle, a shallow send queue, and an end when the other side is silent. What a platform lacks is left out."""
    options = [
        (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    ]
    for name, value in (
        ("TCP_KEEPIDLE", 20),  # links have probes of their own: this adds none to those of a quiet node
        ("TCP_KEEPINTVL", 2),
        ("TCP_KEEPCNT", 3),
        ("TCP_USER_TIMEOUT", _SILENCE_MS),
        ("TCP_NOTSENT_LOWAT", UNSENT_BYTES),
    ):
        if (option := getattr(socket, name, None)) is not None:
            options.append((socket.IPPROTO_TCP, option, value))
    for level, option, value in options:
        with contextlib.suppress(OSError):
            sock.setsockopt(level, option, value)


def clamp_window(sock: socket.socket, size: int) -> None:
    """Let the other end have at most ``size`` bytes under way to us, where the system can (Linux)."""
    if (option := getattr(socket, "TCP_WINDOW_CLAMP", None)) is not None:
        with contextlib.suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, option, size)


def abort(transport: asyncio.Transport) -> None:
    """Cut a connection, which may be closed already."""
    with contextlib.suppress(
        AttributeError
    ):  # on Python 3.11.2, as in Debian 12, from a TLS transport that was closed twice
        transport.abort()
