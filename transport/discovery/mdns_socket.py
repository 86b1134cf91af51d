"""The socket of mDNS for one interface and IP version, beside the system's own responder.

Of all sockets on port 5353, only one gets a unicast datagram, and that must be the system's (RFC 6762, section 15.1).
So this one is bound to the group's address. Not every system can send from such a socket, so each message leaves
through another one, which is closed at once.
"""

import asyncio
import socket
import struct
from collections.abc import Callable, Iterable
from typing import Any

from gossamer.transport.network.interfaces import Interface
from gossamer.transport.runtime.process_forks import hold
from gossamer.transport.system.network import bind_to_group, ignore_unreachable, membership_v4, share_port

PORT = 5353
GROUP_V4 = "224.0.0.251"
GROUP_V6 = "ff02::fb"
HOPS = 255  # section 11

Source = tuple[Any, ...]


class MdnsSocket(asyncio.DatagramProtocol):
    """Serves one interface and IP version, because macOS receives no IPv4 multicast on a dual-stack socket."""

    def __init__(self, interface: Interface, on_datagram: Callable[[MdnsSocket, bytes, Source], None]) -> None:
        self.interface = interface
        self._on_datagram = on_datagram
        self._is_v4 = interface.version == 4
        self._transport: asyncio.DatagramTransport | None = None

    async def open(self) -> None:
        """Join the group, and start to receive. Raises ``OSError``."""
        receiver = hold(self._socket())
        try:
            self._join(receiver)
        except OSError:
            receiver.close()
            raise
        self._transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(lambda: self, sock=receiver)

    def send(self, packets: Iterable[bytes], to: Source | None = None) -> None:
        """Send to the group, or ``to`` one address. Raises ``OSError``."""
        with self._socket() as sender:
            # Receivers ignore an answer from another port, and answer a question from there by unicast.
            share_port(sender)
            group = self._aim(sender)
            sender.bind(("", PORT))
            for packet in packets:
                sender.sendto(packet, to or group)

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def datagram_received(self, data: bytes, addr: Source) -> None:
        self._on_datagram(self, data, addr)

    def _socket(self) -> socket.socket:
        made = socket.socket(socket.AF_INET if self._is_v4 else socket.AF_INET6, socket.SOCK_DGRAM)
        made.setblocking(False)
        if not self._is_v4:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        return made

    def _join(self, receiver: socket.socket) -> None:
        host = self.interface.host
        index = self.interface.index
        ignore_unreachable(receiver.fileno())
        if self._is_v4:
            bind_to_group(receiver, GROUP_V4, PORT)
            receiver.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership_v4(GROUP_V4, host, index))
        else:
            bind_to_group(receiver, GROUP_V6, PORT, index)
            membership = socket.inet_pton(socket.AF_INET6, GROUP_V6) + struct.pack("@I", index)
            receiver.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, membership)

    def _aim(self, sender: socket.socket) -> Source:
        """Let its multicasts leave through this interface. Returns the address of the group."""
        if self._is_v4:
            sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(self.interface.host))
            sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, HOPS)
            return GROUP_V4, PORT
        sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, struct.pack("@I", self.interface.index))
        sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, HOPS)
        return GROUP_V6, PORT, 0, self.interface.index
