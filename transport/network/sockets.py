"""Creates TCP sockets for links, with one port for IPv4 and IPv6, and with options for low latency."""

import contextlib
import errno
import socket
from collections.abc import Sequence

from gossamer.transport.network.host_names import NAMES, HostAddress, HostResolver
from gossamer.transport.runtime.process_forks import hold
from gossamer.transport.system.network import allow_restart

BACKLOG = 256  # connections that wait in the kernel to be accepted
UNSENT_BYTES = 256 << 10  # in the kernel's send queue: enough to fill a LAN, but little for a control frame to wait for
_SILENCE_MS = 10_000  # unacknowledged data closes a socket after this time; membership notices a failure far earlier


async def open_listeners(hosts: Sequence[str], port: int, names: HostResolver = NAMES) -> list[socket.socket]:
    """Listen on the same port at all addresses of ``hosts``, except for those that this machine does not have.

    Raises ``OSError`` if the port is in use or no address works, and ``socket.gaierror`` for an unknown name.
    """
    targets = dict.fromkeys([target for host in hosts for target in await names.find(host, flags=socket.AI_PASSIVE)])
    # With port 0, the port that the system picks for the first address may be in use at another. Then try again.
    for attempt in range(8):
        try:
            return _listen_all(list(targets), port)
        except OSError as failed:
            if port or failed.errno != errno.EADDRINUSE or attempt == 7:
                raise
    raise AssertionError("unreachable")


def _listen_all(targets: Sequence[HostAddress], port: int) -> list[socket.socket]:
    opened: list[socket.socket] = []
    missing: OSError | None = None
    try:
        for target in targets:
            try:
                listener = _listen(target.family, target.address(port))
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
    """Disable Nagle's algorithm, keep the send queue short, and detect dead peers, as far as the platform can."""
    options = [
        (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    ]
    for name, value in (
        ("TCP_KEEPIDLE", 20),  # links have their own probes, so this adds no packets on an idle node
        ("TCP_KEEPINTVL", 2),
        ("TCP_KEEPCNT", 3),
        ("TCP_USER_TIMEOUT", _SILENCE_MS),
        ("TCP_NOTSENT_LOWAT", UNSENT_BYTES),
    ):
        option = getattr(socket, name, None)
        if option is not None:
            options.append((socket.IPPROTO_TCP, option, value))
    for level, option, value in options:
        with contextlib.suppress(OSError):
            sock.setsockopt(level, option, value)


def clamp_window(sock: socket.socket, size: int) -> None:
    """Limit the TCP receive window to ``size`` bytes. This works only on Linux."""
    option = getattr(socket, "TCP_WINDOW_CLAMP", None)
    if option is not None:
        with contextlib.suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, option, size)
