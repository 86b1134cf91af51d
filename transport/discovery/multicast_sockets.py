"""The UDP sockets of multicast discovery, two for each IP version.

The multicast socket receives queries. All nodes of a host share its port, so it cannot receive an answer that is
meant for one of them. The unicast socket has a port of its own. It sends queries and answers, and receives answers.
"""

import asyncio
import contextlib
import socket
import struct
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from gossamer.transport.network.interfaces import Interface
from gossamer.transport.runtime.process_forks import hold
from gossamer.transport.system.network import bind_to_group, ignore_unreachable, membership_v4

GROUP_V4 = "239.255.71.83"  # site-local scope, kept on the link by its ttl of 1; "GS" in ASCII
GROUP_V6 = "ff02::6753"  # link-local scope


class MulticastSockets(ABC):
    """The two sockets of one IP version."""

    family: socket.AddressFamily
    group: str
    multicast: socket.socket
    unicast: socket.socket

    def __init__(self, port: int, on_datagram: Callable[[MulticastSockets, bytes, tuple[Any, ...]], None]) -> None:
        self.port = port
        self._on_datagram = on_datagram
        self._transports: list[asyncio.DatagramTransport] = []
        self._sockets: list[socket.socket] = []

    async def open(self) -> None:
        """Create and bind both sockets, and start to receive. Call ``close`` even if this raises ``OSError``."""
        self.multicast = self._socket()
        self.unicast = self._socket()
        self._tune()
        bind_to_group(self.multicast, self.group, self.port)
        self.unicast.bind(("", 0))
        loop = asyncio.get_running_loop()
        for sock in (self.multicast, self.unicast):
            transport, _ = await loop.create_datagram_endpoint(lambda: _MulticastProtocol(self), sock=sock)
            self._transports.append(transport)

    def receive(self, raw: bytes, source: tuple[Any, ...]) -> None:
        self._on_datagram(self, raw, source)

    def close(self) -> None:
        for transport in self._transports:
            transport.abort()
        for sock in self._sockets[len(self._transports) :]:  # those that no transport has taken over
            sock.close()

    @abstractmethod
    def ask(self, interface: Interface, datagram: bytes) -> None:
        """Send ``datagram`` to the group through ``interface``. Raises ``OSError``."""

    @abstractmethod
    def join(self, interface: Interface) -> None:
        """Join the group on ``interface``. Raises ``OSError``."""

    @abstractmethod
    def leave(self, interface: Interface) -> None:
        """Undo ``join``; the system may have done so already."""

    @abstractmethod
    def _tune(self) -> None:
        """Set the options of both sockets, before they are bound."""

    def _socket(self) -> socket.socket:
        made = hold(socket.socket(self.family, socket.SOCK_DGRAM))
        self._sockets.append(made)
        made.setblocking(False)
        ignore_unreachable(made.fileno())
        return made


class SocketsV4(MulticastSockets):
    family = socket.AF_INET
    group = GROUP_V4

    def ask(self, interface: Interface, datagram: bytes) -> None:
        # Select the interface by address. That makes it the datagram's source, which the other node will dial.
        self.unicast.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(interface.host))
        self.unicast.sendto(datagram, (GROUP_V4, self.port))

    def join(self, interface: Interface) -> None:
        self.multicast.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, self._membership(interface))

    def leave(self, interface: Interface) -> None:
        with contextlib.suppress(OSError):
            self.multicast.setsockopt(socket.IPPROTO_IP, socket.IP_DROP_MEMBERSHIP, self._membership(interface))

    def _membership(self, interface: Interface) -> bytes:
        return membership_v4(GROUP_V4, interface.host, interface.index)

    def _tune(self) -> None:
        self.unicast.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, 1)
        self.unicast.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 1)


class SocketsV6(MulticastSockets):
    family = socket.AF_INET6
    group = GROUP_V6

    def ask(self, interface: Interface, datagram: bytes) -> None:
        self.unicast.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, struct.pack("@I", interface.index))
        self.unicast.sendto(datagram, (GROUP_V6, self.port, 0, interface.index))

    def join(self, interface: Interface) -> None:
        self.multicast.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, self._membership(interface))

    def leave(self, interface: Interface) -> None:
        with contextlib.suppress(OSError):
            self.multicast.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_LEAVE_GROUP, self._membership(interface))

    def _membership(self, interface: Interface) -> bytes:
        return socket.inet_pton(socket.AF_INET6, GROUP_V6) + struct.pack("@I", interface.index)

    def _tune(self) -> None:
        for sock in (self.multicast, self.unicast):
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        self.unicast.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 1)
        self.unicast.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 1)


class _MulticastProtocol(asyncio.DatagramProtocol):
    def __init__(self, owner: MulticastSockets) -> None:
        self._owner = owner

    def datagram_received(self, data: bytes, addr: tuple[Any, ...]) -> None:
        self._owner.receive(data, addr)

    def error_received(self, exc: Exception) -> None:
        """Ignore ICMP errors. They only show that a node has left before its answer arrived."""
