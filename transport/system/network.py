"""Portable socket options and interface names, and workarounds for asyncio's event loop on Windows."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
import struct
import sys
import weakref
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ifaddr import Adapter

if sys.platform == "win32":
    from ctypes import byref
    from ctypes.wintypes import DWORD

    from gossamer.transport.system import win32

ACCEPT_PAUSE_S = 0.01  # after a failed accept, which may fail again at once

# The socket module lacks these constants.
_IP_MULTICAST_ALL = 49
_IPV6_MULTICAST_ALL = 29
_SIO_UDP_CONNRESET = 0x9800_000C
_SIO_UDP_NETRESET = 0x9800_000F


def allow_restart(listener: socket.socket) -> None:
    """Let ``listener`` bind while old connections linger. Windows does so anyway, and there the option shares the port.

    SO_EXCLUSIVEADDRUSE could delay a restart there. Even without it, no other user can take the listener's connections.
    """
    if sys.platform != "win32":
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def is_port_taken(error: OSError) -> bool:
    """Whether to try another port. Windows denies access to one that another user has, or that Hyper-V has reserved."""
    return error.errno == errno.EADDRINUSE or (sys.platform == "win32" and isinstance(error, PermissionError))


def share_port(udp: socket.socket) -> None:
    """Let other sockets bind the same port. On Linux, SO_REUSEPORT would bar those of other users."""
    udp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if sys.platform != "linux" and sys.platform != "win32":
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)


def bind_to_group(receiver: socket.socket, group: str, port: int, index: int = 0) -> None:
    """Bind a UDP socket that will join ``group``, so that every node of this host can do the same.

    An IPv6 group can be bound only on one interface, whose number is ``index``. Without that, and on Windows, the
    socket also gets the unicast datagrams to its port.
    """
    is_v6 = receiver.family == socket.AF_INET6
    share_port(receiver)
    if sys.platform == "linux":
        # Deliver only the groups that this socket has joined.
        if is_v6:
            with contextlib.suppress(OSError):  # since Linux 4.20
                receiver.setsockopt(socket.IPPROTO_IPV6, _IPV6_MULTICAST_ALL, 0)
        else:
            receiver.setsockopt(socket.IPPROTO_IP, _IP_MULTICAST_ALL, 0)
    if sys.platform == "win32" or (is_v6 and not index):  # Windows binds only to its own addresses
        receiver.bind(("", port))
    else:
        receiver.bind((group, port, 0, index) if is_v6 else (group, port))


def membership_v4(group: str, host: str, index: int) -> bytes:
    """The value of IP_ADD_MEMBERSHIP for the interface with this address and number.

    The number is better, since the address may be gone when the group is left. But macOS reads only the first eight
    bytes, and would join on its default interface.
    """
    if index and sys.platform == "linux":
        return socket.inet_aton(group) + bytes(4) + struct.pack("@i", index)
    return socket.inet_aton(group) + socket.inet_aton(host)


def needs_permission() -> bool:
    """Whether the user must allow a program to use the local network. If not allowed, it gets "no route to host"."""
    return sys.platform == "darwin"


def ignore_unreachable(descriptor: int) -> None:
    """Turn off ICMP errors on a UDP socket. Windows would fail the next read with them, and asyncio then gives up."""
    if sys.platform == "win32":
        for report in (_SIO_UDP_CONNRESET, _SIO_UDP_NETRESET):
            win32.WSAIoctl(descriptor, report, byref(DWORD(0)), 4, None, 0, byref(DWORD()), None, None)


def name_and_scope(adapter: Adapter) -> tuple[str, str]:
    """What people call an interface, and what follows the % in its link-local address."""
    if sys.platform == "win32":
        return adapter.nice_name, str(adapter.index)  # its ``name`` is a GUID
    else:
        return adapter.name, adapter.name


def keep_accepting(listener: socket.socket) -> None:
    """Keep ``listener`` open after a failed accept. Call this on the loop, before the loop serves it.

    If a client resets its connection before it is accepted, the loop of Windows closes the listener for good
    (github.com/python/cpython/issues/93821). Its proactor is private in asyncio: without it, nothing is changed.
    """
    proactor = getattr(asyncio.get_running_loop(), "_proactor", None)
    if proactor is not None:
        if not isinstance(proactor.accept, _RetryingAccept):
            proactor.accept = _RetryingAccept(proactor.accept)
        proactor.accept.listeners.add(listener)


async def stop_accepting(listener: socket.socket) -> None:
    """Call this before the server of ``listener`` closes, so that each accepted connection reaches its handler.

    asyncio sets up a connection one turn after accepting it. If the server has closed by then, that fails halfway: the
    client waits until the garbage collector closes the socket, which prints a traceback. The loop of Windows has no
    readers to remove, so nothing is changed there.
    """
    if sys.platform != "win32" and listener.fileno() >= 0:
        asyncio.get_running_loop().remove_reader(listener.fileno())
        await asyncio.sleep(0)  # for its transport
        await asyncio.sleep(0)  # for its protocol, through which the server ends it


class _RetryingAccept:
    """Replaces ``accept`` of a proactor. The program's own listeners pass through unchanged."""

    def __init__(self, accept: Any) -> None:
        self._accept = accept
        self.listeners: weakref.WeakSet[socket.socket] = weakref.WeakSet()

    def __call__(self, listener: socket.socket) -> Any:
        if listener not in self.listeners:
            return self._accept(listener)
        return asyncio.create_task(self._next_client(listener))

    async def _next_client(self, listener: socket.socket) -> tuple[socket.socket, Any]:
        while True:
            try:
                client, address = await self._accept(listener)
            except OSError:
                if listener.fileno() < 0:
                    raise
                await asyncio.sleep(ACCEPT_PAUSE_S)
            else:
                return close_quietly(client), address


class _QuietSocket(socket.socket):
    __slots__ = ()

    def shutdown(self, how: int) -> None:
        with contextlib.suppress(OSError):
            super().shutdown(how)


def close_quietly(connection: socket.socket) -> socket.socket:
    """Make ``shutdown`` of ``connection`` ignore errors on Windows, and return it.

    The loop there calls ``shutdown`` before ``close``. After a reset it would log the error, and not close the socket.
    """
    if sys.platform == "win32" and type(connection) is _QuietSocket.__base__:
        connection.__class__ = _QuietSocket
    return connection
