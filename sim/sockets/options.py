"""The options of a simulated socket, with the defaults of Linux. Most are only stored."""

import errno
import operator
import socket
import struct
from typing import Any, Final

from gossamer.sim.machine.stream import WINDOW_BYTES
from gossamer.sim.sockets.connection import os_error

Key = tuple[int, int]  # a level and an option

INTEGER: Final = struct.Struct("i")
TIME_VALUE: Final = struct.Struct("ll")  # seconds and microseconds
LENGTH_MAX: Final = 1024  # of a value that Python's ``getsockopt`` reads


def _keys(level: int, names: str) -> list[Key]:
    return [(level, getattr(socket, name)) for name in names.split() if hasattr(socket, name)]


def _defaults(level: int, **values: int) -> dict[Key, int]:
    return {key: value for name, value in values.items() for key in _keys(level, name)}


DEFAULTS: Final = {
    # Programs such as waitress send and receive in parts of the buffers' size.
    **_defaults(socket.SOL_SOCKET, SO_SNDBUF=WINDOW_BYTES, SO_RCVBUF=WINDOW_BYTES, SO_RCVLOWAT=1, SO_SNDLOWAT=1),
    **_defaults(socket.IPPROTO_TCP, TCP_KEEPIDLE=7200, TCP_KEEPINTVL=75, TCP_KEEPCNT=9, TCP_SYNCNT=6),
    **_defaults(socket.IPPROTO_TCP, TCP_MAXSEG=536, TCP_LINGER2=60, TCP_QUICKACK=1),
    **_defaults(socket.IPPROTO_IP, IP_TTL=64, IP_MULTICAST_TTL=1, IP_MULTICAST_LOOP=1),
    **_defaults(socket.IPPROTO_IPV6, IPV6_UNICAST_HOPS=64, IPV6_MULTICAST_HOPS=1, IPV6_MULTICAST_LOOP=1),
}
SWITCHES: Final = {
    *_keys(socket.SOL_SOCKET, "SO_REUSEADDR SO_REUSEPORT SO_KEEPALIVE SO_BROADCAST SO_OOBINLINE SO_DONTROUTE"),
    *_keys(socket.IPPROTO_TCP, "TCP_NODELAY TCP_CORK TCP_QUICKACK"),
    *_keys(socket.IPPROTO_IPV6, "IPV6_V6ONLY"),
}


class Options:
    """The values that a program has set, as the bytes that a kernel would get."""

    def __init__(self) -> None:
        self._values: dict[Key, bytes] = {}

    def inherit(self, other: Options) -> None:
        self._values.update(other._values)

    def set(self, level: int, option: int, value: Any) -> None:
        key = level, option
        data = _packed(value)
        if key in SWITCHES:
            if len(data) < INTEGER.size:
                raise os_error(errno.EINVAL)
            data = INTEGER.pack(any(data[: INTEGER.size]))
        self._values[key] = data

    def raw(self, level: int, option: int) -> bytes | None:
        return self._values.get((level, option))

    def number(self, level: int, option: int) -> int:
        data = self._values.get((level, option))
        if data is None:
            return DEFAULTS.get((level, option), 0)
        value: int = INTEGER.unpack_from(data.ljust(INTEGER.size, b"\0"))[0]
        return value

    def seconds(self, option: int) -> float | None:
        """Return ``SO_RCVTIMEO`` or ``SO_SNDTIMEO``, or ``None`` for no limit."""
        data = self._values.get((socket.SOL_SOCKET, option))
        if data is None or len(data) < TIME_VALUE.size:
            return None
        seconds, microseconds = TIME_VALUE.unpack_from(data)
        return seconds + microseconds / 1e6 or None


def _packed(value: Any) -> bytes:
    if not hasattr(value, "__index__"):
        return bytes(memoryview(value))
    number = operator.index(value)
    if not -(1 << 31) <= number < 1 << 32:
        raise OverflowError(f"the value of a socket option must fit into 32 bits, got {number}")
    return struct.pack("I", number & 0xFFFF_FFFF)
