"""Lists the TCP connections of Windows with their processes, as ``netstat -o`` does."""

import ctypes
import socket
import struct
import sys
from collections.abc import Iterator
from ctypes.wintypes import DWORD
from typing import Any, NamedTuple

from gossamer.transport.system import win32

assert sys.platform == "win32"

TRIES = 5  # the table may outgrow the buffer between two calls
FIRST_BYTES = 1 << 16  # enough for over 1,000 connections

# Constants and structures of the Windows API. A port is in network order, in the first half of a DWORD.
_OWNER_PID_CONNECTIONS = 4
_ESTABLISHED = 5
_INSUFFICIENT_BUFFER = 122
_COUNT = struct.Struct("<I")
_ROW_4 = struct.Struct("<I 4s2s2x 4s2s2x I")  # MIB_TCPROW_OWNER_PID
_ROW_6 = struct.Struct("<16s4x2s2x 16s4x2s2x I I")  # MIB_TCP6ROW_OWNER_PID


class Connection(NamedTuple):
    """Each end is a packed address and a port."""

    local: tuple[bytes, int]
    remote: tuple[bytes, int]
    pid: int


def connections() -> Iterator[Connection]:
    """Yield the established connections of all users. Raises ``OSError``."""
    for state, host, port, remote_host, remote_port, pid in _rows(socket.AF_INET, _ROW_4):
        if state == _ESTABLISHED:
            yield Connection((host, int.from_bytes(port)), (remote_host, int.from_bytes(remote_port)), pid)
    for host, port, remote_host, remote_port, state, pid in _rows(socket.AF_INET6, _ROW_6):
        if state == _ESTABLISHED:
            yield Connection((host, int.from_bytes(port)), (remote_host, int.from_bytes(remote_port)), pid)


def _rows(family: int, row: struct.Struct) -> Iterator[tuple[Any, ...]]:
    size = DWORD(FIRST_BYTES)
    for _ in range(TRIES):
        table = ctypes.create_string_buffer(size.value)
        error = win32.GetExtendedTcpTable(table, ctypes.byref(size), False, family, _OWNER_PID_CONNECTIONS, 0)
        if error != _INSUFFICIENT_BUFFER:
            break
        size.value *= 2
    if error:
        raise ctypes.WinError(error)
    (count,) = _COUNT.unpack_from(table)
    return row.iter_unpack(table.raw[_COUNT.size : _COUNT.size + count * row.size])
