"""Gives simulated sockets to libpq, the C library below psycopg 2 and 3.

Its system calls are redirected to the functions here. Wait callbacks of the drivers would not do: they miss ``close``
and cancel requests, and psycopg2 refuses COPY with one.
"""

import ctypes
import errno
import fcntl
import itertools
import os
import socket
import struct
import time
from collections.abc import Callable
from contextlib import ExitStack
from ctypes import c_char_p, c_int, c_long, c_size_t, c_ssize_t, c_void_p
from functools import cache, partial
from typing import Any, NoReturn

from gossamer.sim.base.errors import SimError
from gossamer.sim.process.linker import import_slots, libc, loaded_libraries
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.servers.scratch import compiled
from gossamer.sim.sockets.connection import Connection, os_error
from gossamer.sim.sockets.descriptors import FIRST_DESCRIPTOR, Descriptor
from gossamer.sim.sockets.names import Address
from gossamer.sim.sockets.polling import Poll
from gossamer.sim.sockets.segments import Placeholder, Segmenter
from gossamer.sim.sockets.tcp import SEND_BYTES_MAX, TcpSocket

Hook = Callable[..., int | None]  # returns None to leave the call to the real function

_POLLED = struct.Struct("ihh")  # struct pollfd
_CALLBACKS: dict[str, Any] = {}  # by the name of the C function
# A connection may be freed in a later world, and must not close a socket of that one. So these never repeat.
_descriptors = itertools.count(FIRST_DESCRIPTOR + FIRST_DESCRIPTOR // 2)
# A descriptor is simulated exactly while it is in here: until libpq closes it, or the patches are removed.
_sockets: dict[int, Descriptor] = {}  # by number
schedulers: list[Scheduler] = []  # of the open worlds that have a ``Postgres``; only ``drivers.py`` changes it


def redirect_calls(undo: ExitStack) -> None:
    """Redirect all loaded copies of libpq. Each binary wheel brings its own."""
    undo.callback(_sockets.clear)
    for path in loaded_libraries("libpq.", "libpq-"):
        for name, slot in import_slots(path, frozenset(_CALLBACKS)):
            undo.callback(setattr, slot, "value", slot.value)
            slot.value = ctypes.cast(_entry_points()[name], c_void_p).value


@cache
def _entry_points() -> dict[str, Any]:
    """The callbacks by name, behind their wrappers in ``shield.c``."""
    try:
        shield = ctypes.CDLL(str(compiled("shield")))
    except SimError, OSError:
        return _CALLBACKS  # the server's library fails too, so the run warns
    entry_points = dict(_CALLBACKS)
    for name, callback in _CALLBACKS.items():
        if wrapper := getattr(shield, f"shielded_{name}", None):
            c_void_p.in_dll(shield, f"callback_{name}").value = ctypes.cast(callback, c_void_p).value
            entry_points[name] = wrapper
    return entry_points


def simulating() -> Scheduler | None:
    """The scheduler of the calling code, if its connections are simulated."""
    scheduler = Scheduler.here()
    return scheduler if scheduler in schedulers else None


class _SizesOnly(Segmenter):
    """Keeps the text of requests out of the trace. Django and SQLAlchemy name savepoints and cursors after memory
    addresses, which differ in each run."""

    def next_packet(self, data: bytes, start: int) -> tuple[bytes, int]:
        record, end = super().next_packet(data, start)
        packet = Placeholder(len(record))
        packet.record = data[start:end]
        return packet, end


class _Socket(TcpSocket):
    def _has_failed(self) -> bool:
        """On Linux, a failed connect reads as the end of the stream once its error is taken. psycopg 3.2 needs that."""
        return self._connection is None and self._dial is None and not self._error

    def has_input(self) -> bool:
        return super().has_input() or self._has_failed()

    def receive_some(self, size: int, flags: int, timeout: float | None) -> bytes:
        return b"" if self._has_failed() else super().receive_some(size, flags, timeout)

    def _attach(self, connection: Connection, peer: Address) -> None:
        connection.segmenter = _SizesOnly(connection._source)
        super()._attach(connection, peer)


def _raise(error: BaseException) -> NoReturn:
    raise error


def _replaces(name: str, result: Any, *parameters: Any) -> Callable[[Hook], Hook]:
    """Decorator: libpq calls this function instead of ``name``. An ``OSError`` becomes ``errno``."""
    prototype = ctypes.CFUNCTYPE(result, *parameters, use_errno=True)

    def register(hook: Hook) -> Hook:
        def call(*args: Any) -> Any:
            try:
                answer = hook(*args)
                return real(*args) if answer is None else answer
            except OSError as error:
                ctypes.set_errno(error.errno or errno.EIO)
            except BaseException as error:  # noqa: BLE001 - it cannot pass through C, so the thread raises it later
                scheduler = Scheduler.here()
                if scheduler is not None and scheduler.current is not None:
                    scheduler.current.interruptions.append(partial(_raise, error))
                elif scheduler is not None:
                    scheduler.loop.soon(partial(_raise, error))
                ctypes.set_errno(errno.EIO)
            return -1

        if hasattr(libc, name):
            real = prototype((name, libc))
            _CALLBACKS[name] = prototype(call)
        return hook

    return register


def _on_socket(hook: Hook) -> Hook:
    """Decorator for a call whose first argument is a descriptor. The kernel refuses those of ended worlds."""

    def call(number: int, *args: Any) -> int | None:
        if number not in _sockets:
            return None
        if not _sockets[number].is_open:
            raise os_error(errno.EBADF)
        return hook(_sockets[number].file, *args)

    return call


def _store(address: int, data: bytes) -> None:
    ctypes.memmove(address, data, len(data))


class _Postponed(list[Callable[[], object]]):
    """Defers a thread's signal handlers while C code runs, by appearing empty to that thread."""

    def __bool__(self) -> bool:
        return False


def _blocking(call: Callable[[], Any]) -> Any:
    """Wait without running signal handlers. As in real Python, they run after the C code has returned."""
    scheduler = Scheduler.here()
    if scheduler is None:
        raise os_error(errno.ENETDOWN)  # the test uses a simulated connection while no time passes
    thread = scheduler.caller()
    pending = thread.interruptions
    thread.interruptions = _Postponed()
    try:
        return call()
    finally:
        pending += thread.interruptions
        thread.interruptions = pending
        if pending:
            thread.wake(0)  # at the latest, they run when it next waits


def _perform(sock: TcpSocket, method: Callable[..., Any], argument: object) -> Any:
    return _blocking(partial(method, argument)) if sock.is_blocking else method(argument)


@_replaces("getenv", c_void_p, c_char_p)
def _get_variable(name: bytes) -> int | None:
    """Replace ``getenv``, since a host's variables, such as PGUSER, are not in the real environment."""
    if (scheduler := simulating()) is None:
        return None
    if (value := os.environ.get(os.fsdecode(name))) is None:
        return 0
    buffers = scheduler.locals.setdefault(_get_variable, {})  # libpq reads them after this call
    return ctypes.addressof(buffers.setdefault(value, ctypes.create_string_buffer(os.fsencode(value))))


@_replaces("getaddrinfo", c_int, c_char_p, c_char_p, c_void_p, c_void_p)
def _look_up(host: bytes | None, port: bytes | None, hints: int, found: int) -> int | None:
    scheduler = simulating()
    if scheduler is None or host is None:
        return None
    try:
        address = scheduler.loop.kernels.resolver.gethostbyname(host)
    except socket.gaierror:
        return socket.EAI_NONAME
    # For a numeric address the real function asks no name server, and builds a result that libpq can free.
    return int(libc.getaddrinfo(address.encode(), port, c_void_p(hints), c_void_p(found)))


@_replaces("socket", c_int, c_int, c_int, c_int)
def _open(family: int, kind: int, protocol: int) -> int | None:
    if (scheduler := simulating()) is None:
        return None
    if family != socket.AF_INET:
        raise os_error(errno.EAFNOSUPPORT)  # a DSN without a host must not reach the machine's own database
    kernels = scheduler.loop.kernels
    sock = _Socket(kernels.current(), family, protocol)
    sock.is_blocking = not kind & socket.SOCK_NONBLOCK
    number = next(_descriptors)
    _sockets[number] = kernels.table().add(sock, number)
    return number


@_replaces("fcntl", c_int, c_int, c_int, c_long)
@_replaces("fcntl64", c_int, c_int, c_int, c_long)
@_on_socket
def _control(sock: TcpSocket, command: int, argument: int) -> int:
    if command == fcntl.F_SETFL:
        sock.is_blocking = not argument & os.O_NONBLOCK
    return 0


@_replaces("connect", c_int, c_int, c_void_p, c_int)
@_on_socket
def _connect(sock: TcpSocket, address: int, size: int) -> int:
    port, host = struct.unpack_from("!2xH4s", ctypes.string_at(address, size))
    _perform(sock, partial(sock.connect, timeout=sock.wait_s), (socket.inet_ntoa(host), port))
    return 0


@_replaces("getsockname", c_int, c_int, c_void_p, c_void_p)
@_on_socket
def _own_address(sock: TcpSocket, address: int, size: int) -> int:
    host, port = sock.getsockname()
    packed = struct.pack("H", socket.AF_INET) + struct.pack("!H4s8x", port, socket.inet_aton(host))
    _store(address, packed)
    c_int.from_address(size).value = len(packed)
    return 0


@_replaces("getsockopt", c_int, c_int, c_int, c_int, c_void_p, c_void_p)
@_on_socket
def _get_option(sock: TcpSocket, level: int, option: int, value: int, size: int) -> int:
    c_int.from_address(value).value = sock.getsockopt(level, option)
    return 0


@_replaces("setsockopt", c_int, c_int, c_int, c_int, c_void_p, c_int)
@_on_socket
def _set_option(sock: TcpSocket, level: int, option: int, value: int, size: int) -> int:
    sock.setsockopt(level, option, c_int.from_address(value).value)
    return 0


@_replaces("send", c_ssize_t, c_int, c_void_p, c_size_t, c_int)
@_on_socket
def _send(sock: TcpSocket, buffer: int, size: int, flags: int) -> int:
    return int(_perform(sock, sock.write, ctypes.string_at(buffer, min(size, SEND_BYTES_MAX))))


@_replaces("recv", c_ssize_t, c_int, c_void_p, c_size_t, c_int)
@_on_socket
def _receive(sock: TcpSocket, buffer: int, size: int, flags: int) -> int:
    data = _perform(sock, sock.read, size)
    _store(buffer, data)
    return len(data)


@_replaces("close", c_int, c_int)
def _close(descriptor: int) -> int | None:
    if descriptor not in _sockets:
        return None
    _sockets.pop(descriptor).close()
    return 0


@_replaces("poll", c_int, c_void_p, c_size_t, c_int)
def _poll(polled: int, count: int, timeout_ms: int) -> int | None:
    descriptor, wanted, _ = _POLLED.unpack(ctypes.string_at(polled, _POLLED.size))  # libpq polls one at a time
    if descriptor not in _sockets:
        return None
    sock: Any = _sockets[descriptor].file
    poller = Poll(sock.kernel.network.loop)
    poller.register(descriptor, wanted)
    ready = _blocking(partial(poller.poll, timeout_ms)) if timeout_ms else poller.poll(0)
    _store(polled, _POLLED.pack(descriptor, wanted, sum(events for _, events in ready)))
    return len(ready)


# The clocks of ``connect_timeout``. Versions before 17 use ``time``.


@_replaces("gettimeofday", c_int, c_void_p, c_void_p)
def _time_of_day(out: int, zone: int) -> int | None:
    if simulating() is None:
        return None
    _store(out, struct.pack("ll", *divmod(time.time_ns() // 1000, 1_000_000)))
    return 0


@_replaces("time", c_long, c_void_p)
def _time(out: int | None) -> int | None:
    return None if out or simulating() is None else int(time.time())
