"""A simulated UDP socket. Datagrams may be lost, repeated and reordered."""

import errno
import ipaddress
import socket
from collections import deque
from functools import partial
from typing import Any, Final, NamedTuple

from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.machine.machine import Machine
from gossamer.sim.sockets.connection import os_error
from gossamer.sim.sockets.kernel import MSG_PEEK, Control, Kernel, Message, SimSocket
from gossamer.sim.sockets.names import ALIASES, ANY, Address, in_family
from gossamer.sim.sockets.options import INTEGER

DATAGRAM_BYTES_MAX: Final = 65_507
QUEUED_MAX: Final = 256  # about as many small datagrams as Linux' default buffer takes; later ones are dropped
# For each field of the IPv6 header that a program can read: its type of ancillary data, the option that asks for it,
# and the option that holds its default.
_HEADER_FIELDS: Final = [
    tuple(getattr(socket, f"IPV6_{name}") for name in names)
    for names in (("HOPLIMIT", "RECVHOPLIMIT", "UNICAST_HOPS"), ("TCLASS", "RECVTCLASS", "TCLASS"))
    if all(hasattr(socket, f"IPV6_{name}") for name in names)
]


class _Datagram(NamedTuple):
    data: bytes
    origin: Address
    versions: frozenset[int]  # its version of IP
    header: dict[int, int]  # by type of ancillary data


class UdpSocket(SimSocket):
    """A datagram socket. Sending never blocks."""

    type = socket.SOCK_DGRAM

    def __init__(self, kernel: Kernel, family: int, proto: int) -> None:
        super().__init__(kernel, family, proto)
        self._inbox: deque[_Datagram] = deque()
        self._is_at_eof = False
        self._is_shut = False

    def has_input(self) -> bool:
        return bool(self._inbox or self._error or self._is_at_eof)

    def is_writable(self) -> bool:
        return True

    def connect(self, address: Any, timeout: float | None) -> None:
        self._ensure_port()
        peer = self._resolve(address)
        self.versions = self._versions_towards(address, peer.host)
        self.peer = peer
        _, own_host = self.kernel.route(self.peer.host)
        self.local = Address(own_host, self.local.port)

    def shutdown(self, how: int) -> None:
        self._is_at_eof |= how != socket.SHUT_WR
        self._is_shut |= how != socket.SHUT_RD
        self.on_change()
        if self.peer is None:
            raise os_error(errno.ENOTCONN)  # Linux wakes a blocked reader all the same

    def send_some(self, data: Any, flags: int, timeout: float | None, began: int | None = None) -> int:
        return self.send_message(bytes(data), Control(), None, flags, timeout)

    def send_message(self, data: bytes, control: Control, address: Any, flags: int, timeout: float | None) -> int:
        if address is None and self.peer is None:
            raise os_error(errno.EDESTADDRREQ)
        destination = self._resolve(self.peer if address is None else address)
        host = destination.host
        versions = self.versions if address is None else self._versions_towards(address, host)
        if len(data) > DATAGRAM_BYTES_MAX:
            raise os_error(errno.EMSGSIZE)
        if self._error or self._is_shut:
            raise os_error(self.take_error() or errno.EPIPE)
        header = self._header(control)
        self._ensure_port()
        target, own_host = self.kernel.route(host)
        if target is not None:
            datagram = _Datagram(data, Address(own_host, self.local.port), versions, header)
            deliver = partial(UdpSocket._deliver, self, target, datagram, destination)
            # The trace gets a number instead of a checksum, since an app's bytes may differ in each run.
            name = f"#{next(self.kernel.datagram_numbers)}"
            self.kernel.network.datagram(self.kernel.machine, target, data, deliver, name)
        elif host == ALIASES["<broadcast>"] or ipaddress.ip_address(host).is_multicast:
            raise NotSimulated(f"UDP broadcast and multicast ({host}) are not simulated: send to each host by name")
        return len(data)

    def _header(self, control: Control) -> dict[int, int]:
        if self.family != socket.AF_INET6:
            return {}
        header = {kind: self.options.number(socket.IPPROTO_IPV6, default) for kind, _, default in _HEADER_FIELDS}
        for level, kind, value in control.items:
            if level == socket.IPPROTO_IPV6 and kind in header:
                if len(value) != INTEGER.size:
                    raise os_error(errno.EINVAL)
                (given,) = INTEGER.unpack(value)
                if given != -1:  # which asks for the default
                    header[kind] = given
        return header

    def _deliver(self, target: Machine, datagram: _Datagram, destination: Address) -> None:
        host, port = destination
        for receiver in self.kernel.kernels.of(target).bound_to(self.type, port):
            assert isinstance(receiver, UdpSocket)
            is_at_address = receiver.local.host in (ANY, host) and datagram.versions <= receiver.versions
            if is_at_address and receiver.peer in (None, datagram.origin):
                if len(receiver._inbox) < QUEUED_MAX:
                    receiver._inbox.append(datagram)
                    receiver.on_change()
                return
        if self.peer is not None:  # only a connected socket learns of ICMP's "port unreachable"
            self.kernel.network.datagram(target, self.kernel.machine, b"", self._on_refused)

    def _on_refused(self) -> None:
        self._error = errno.ECONNREFUSED
        self.on_change()

    def receive_message(self, size: int, flags: int, timeout: float | None) -> Message:
        return self.call_when(self.has_input, partial(self._take_datagram, size, flags), timeout, flags)

    def _take_datagram(self, size: int, flags: int) -> Message:
        if self._error or not (self._inbox or self._is_at_eof):
            raise os_error(self.take_error() or errno.EAGAIN)
        if not self._inbox:
            return Message(b"")
        data, origin, versions, header = self._inbox[0] if flags & MSG_PEEK else self._inbox.popleft()
        ancillary = [
            (socket.IPPROTO_IPV6, kind, INTEGER.pack(header[kind]))
            for kind, wanted, _ in _HEADER_FIELDS
            if kind in header and self.options.number(socket.IPPROTO_IPV6, wanted)
        ]
        truncated = socket.MSG_TRUNC if len(data) > size else 0
        return Message(data[:size], in_family(self.family, origin, versions), truncated, ancillary)
