"""Keeps the C libraries of database drivers from the Unix sockets of the real machine.

Without a host, or with "localhost" for MySQL, they connect to the machine's own database that way. A network namespace
does not stop that, and a whole transaction can pass in one turn, so no comparison of the sockets would see it.
"""

import ctypes
import errno
import os
import socket
import struct
import sys
from functools import cache

from gossamer.sim.process.scheduler import Scheduler

_DRIVERS = ("psycopg", "psycopg2", "MySQLdb")
_LIBRARIES = ("libpq.", "libpq-", "libmariadb", "libmysqlclient")
_UNIX_FAMILY = struct.pack("H", getattr(socket, "AF_UNIX", 0))  # the beginning of a ``struct sockaddr_un``


def guard_drivers() -> None:
    """Guard the libraries of the drivers that have been imported so far. The guards stay, and act only in a world."""
    if sys.platform == "linux":
        for name in _DRIVERS:
            if hasattr(sys.modules.get(name), "paramstyle"):  # of the DB-API; the import has loaded the library by then
                _guard_libraries(name)


@cache
def _guard_libraries(driver: str) -> None:
    """Runs once for each driver, since listing the libraries is slow."""
    from gossamer.sim.process.linker import loaded_libraries  # late: it needs Linux

    for path in loaded_libraries(*_LIBRARIES):
        _guard(path)


@cache
def _guard(library: str) -> object:
    """Redirect the library's ``connect``. Returns the callback, which the cache keeps alive."""
    from gossamer.sim.process.linker import import_slots, libc  # late: it needs Linux

    prototype = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_int, ctypes.c_void_p, ctypes.c_uint, use_errno=True)
    real_connect = prototype(("connect", libc))

    def connect(descriptor: int, address: int, size: int) -> int:
        packed = ctypes.string_at(address, size)
        scheduler = Scheduler.here()
        if scheduler is not None and packed.startswith(_UNIX_FAMILY):
            path = os.fsdecode(packed[2:3] + packed[3:].partition(b"\0")[0])  # an abstract name begins with a zero
            if not scheduler.admit_unix_socket(path):
                ctypes.set_errno(errno.EACCES)
                return -1
        return int(real_connect(descriptor, address, size))

    callback = prototype(connect)
    for _, slot in import_slots(library, frozenset({"connect"})):
        slot.value = ctypes.cast(callback, ctypes.c_void_p).value
    return callback
