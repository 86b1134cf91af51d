"""A simulated UDP socket. Datagrams may be lost, repeated and reordered."""

from __future__ import annotations

import errno
import ipaddress
import socket
from collections import deque
from functools import partial
from typing import Any, Final

from sim.base.errors import NotSimulated
from sim.machine.machine import Machine
from sim.sockets.connection import os_error
from sim.sockets.kernel import Kernel, SimSocket
from sim.sockets.names import ALIASES, ANY, Address, in_family

DATAGRAM_BYTES_MAX: Final = 65_507
QUEUED_MAX: Final = 256  # about as many small datagrams as Linux' default buffer takes; later ones are dropped


class UdpSocket(SimSocket):
    """A datagram socket. Sending never blocks."""

    type = socket.SOCK_DGRAM

    def _set_up(self, kernel: Kernel) -> None:
        super()._set_up(kernel)
        self._inbox: deque[tuple[bytes, Address]] = deque()  # each datagram with its sender

    def is_readable(self) -> bool:
        return bool(self._inbox or self._error)

    def is_writable(self) -> bool:
        return True

    def _connect(self, address: Any) -> None:
        self._check_open()
        self._ensure_port()
        self.peer = self._resolve(address)
        _, own_host = self.kernel.route(self.peer.host)
        self.local = Address(own_host, self.local.port)

    def send(self, data: Any, flags: int = 0) -> int:
        if self.peer is None:
            raise os_error(errno.EDESTADDRREQ)
        return self.sendto(data, self.peer)

    def sendto(self, data: Any, *flags_and_address: Any) -> int:
        self._check_open()
        data = bytes(data)
        destination = self._resolve(flags_and_address[-1])
        host = destination.host
        if len(data) > DATAGRAM_BYTES_MAX:
            raise os_error(errno.EMSGSIZE)
        if self._error:
            raise os_error(self._take_error())
        self._ensure_port()
        target, own_host = self.kernel.route(host)
        if target is not None:
            origin = Address(own_host, self.local.port)
            deliver = partial(UdpSocket._deliver, self, target, data, origin, destination)
            # The trace gets a number instead of a checksum, since an app's bytes may differ in each run.
            name = f"#{next(self.kernel.datagram_numbers)}"
            self.kernel.network.datagram(self.kernel.machine, target, data, deliver, name)
        elif host == ALIASES["<broadcast>"] or ipaddress.ip_address(host).is_multicast:
            raise NotSimulated(f"UDP broadcast and multicast ({host}) are not simulated: send to each host by name")
        return len(data)

    def _deliver(self, target: Machine, data: bytes, origin: Address, destination: Address) -> None:
        host, port = destination
        for receiver in self.kernel.kernels.of(target).bound_to(self.type, port):
            assert isinstance(receiver, UdpSocket)
            if receiver.local.host in (ANY, host) and receiver.peer in (None, origin):
                if len(receiver._inbox) < QUEUED_MAX:
                    receiver._inbox.append((data, origin))
                    receiver._on_change()
                return
        if self.peer is not None:  # only a connected socket learns of ICMP's "port unreachable"
            self.kernel.network.datagram(target, self.kernel.machine, b"", self._on_refused)

    def _on_refused(self) -> None:
        self._error = errno.ECONNREFUSED
        self._on_change()

    def recv(self, size: int, flags: int = 0) -> bytes:
        data, _ = self.recvfrom(size, flags)
        return data

    def recvfrom(self, size: int, flags: int = 0) -> tuple[bytes, Any]:
        return self.call_when(self.is_readable, partial(self._take_datagram, size, flags), flags)

    def _take_datagram(self, size: int, flags: int) -> tuple[bytes, Any]:
        if self._error or not self._inbox:
            raise os_error(self._take_error() or errno.EAGAIN)
        data, origin = self._inbox[0] if flags & socket.MSG_PEEK else self._inbox.popleft()
        return data[:size], in_family(self.family, origin)
