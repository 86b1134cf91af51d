"""Multicast on one link: for each IP version two sockets, as the scout uses them.

*Ears* are bound to the group's port and joined on every usable interface (all nodes of one host hear every question); a
*voice* on a port of its own asks, answers, and hears the answers.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from ..interfaces import Interface
from ..process_forks import hold
from ..system.network import bind_to_group, ignore_unreachable, membership_v4

GROUP_V4 = "239.255.71.83"  # site-local scope, kept on the link by its ttl of 1; "GS" in ASCII
GROUP_V6 = "ff02::6753"  # link-local scope


class Side(ABC):
    """The two sockets of one IP version."""

    family: socket.AddressFamily
    group: str
    ears: socket.socket
    voice: socket.socket

    def __init__(self, port: int, on_datagram: Callable[[Side, bytes, tuple[Any, ...]], None]) -> None:
        self.port = port
        self._on_datagram = on_datagram
        self._transports: list[asyncio.DatagramTransport] = []
        self._sockets: list[socket.socket] = []

    async def open(self) -> None:
        """Make, bind and read both. Raises ``OSError``; ``close`` is due all the same."""
        self.ears, self.voice = self._socket(), self._socket()
        self._tune()
        bind_to_group(self.ears, self.group, self.port)
        self.voice.bind(("", 0))
        loop = asyncio.get_running_loop()
        for each in (self.ears, self.voice):
            transport, _ = await loop.create_datagram_endpoint(lambda: _Ears(self), sock=each)
            self._transports.append(transport)

    def heard(self, raw: bytes, source: tuple[Any, ...]) -> None:
        self._on_datagram(self, raw, source)

    def close(self) -> None:
        for transport in self._transports:
            transport.abort()
        for each in self._sockets[len(self._transports) :]:  # what no transport owns is ours to close
            each.close()

    @abstractmethod
    def ask(self, interface: Interface, datagram: bytes) -> None:
        """To the group, out of ``interface``. Raises ``OSError``."""

    @abstractmethod
    def join(self, interface: Interface) -> None:
        """Hear the group on ``interface``. Raises ``OSError``."""

    @abstractmethod
    def leave(self, interface: Interface) -> None:
        """Undo ``join``; the system may have done so already."""

    @abstractmethod
    def _tune(self) -> None:
        """Set what both sockets need before they are bound."""

    def _socket(self) -> socket.socket:
        made = hold(socket.socket(self.family, socket.SOCK_DGRAM))
        self._sockets.append(made)
        made.setblocking(False)
        ignore_unreachable(made.fileno())
        return made


class SideV4(Side):
    family = socket.AF_INET
    group = GROUP_V4

    def ask(self, interface: Interface, datagram: bytes) -> None:
        # By address, not by index: then that address is the datagram's source, and what the other end dials.
        self.voice.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(interface.host))
        self.voice.sendto(datagram, (GROUP_V4, self.port))

    def join(self, interface: Interface) -> None:
        self.ears.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, self._membership(interface))

    def leave(self, interface: Interface) -> None:
        with contextlib.suppress(OSError):
            self.ears.setsockopt(socket.IPPROTO_IP, socket.IP_DROP_MEMBERSHIP, self._membership(interface))

    def _membership(self, interface: Interface) -> bytes:
        return membership_v4(GROUP_V4, interface.host, interface.index)

    def _tune(self) -> None:
        self.voice.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, 1)
        self.voice.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 1)


class SideV6(Side):
    family = socket.AF_INET6
    group = GROUP_V6

    def ask(self, interface: Interface, datagram: bytes) -> None:
        self.voice.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, struct.pack("@I", interface.index))
        self.voice.sendto(datagram, (GROUP_V6, self.port, 0, interface.index))

    def join(self, interface: Interface) -> None:
        self.ears.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, self._membership(interface))

    def leave(self, interface: Interface) -> None:
        with contextlib.suppress(OSError):
            self.ears.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_LEAVE_GROUP, self._membership(interface))

    def _membership(self, interface: Interface) -> bytes:
        return socket.inet_pton(socket.AF_INET6, GROUP_V6) + struct.pack("@I", interface.index)

    def _tune(self) -> None:
        for each in (self.ears, self.voice):
            each.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        self.voice.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 1)
        self.voice.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 1)


class _Ears(asyncio.DatagramProtocol):
    def __init__(self, side: Side) -> None:
        self._side = side

    def datagram_received(self, data: bytes, addr: tuple[Any, ...]) -> None:
        self._side.heard(data, addr)

    def error_received(self, exc: Exception) -> None:
        """ICMP's news of an earlier answer that met nobody: the asker left, and nothing is to be done."""
