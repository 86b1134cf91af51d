"""What a ``socket.socket`` holds in C: a descriptor and a timeout. It also checks arguments, as ``_socket`` does.

The object stays a plain ``socket.socket``, since libraries such as trio check the exact type. It has no real
descriptor, so a call that is not simulated fails with ``EBADF``, and reaches no network.
"""

import array
import errno
import math
import operator
import socket
import threading
import weakref
from collections.abc import Callable, Iterable
from typing import Any, Final

from gossamer.sim.sockets.connection import os_error
from gossamer.sim.sockets.descriptors import Descriptor, DescriptorTable
from gossamer.sim.sockets.kernel import Control, Message, SimSocket
from gossamer.sim.sockets.options import INTEGER, LENGTH_MAX
from gossamer.sim.sockets.real_files import RealFile, open_file_of

RIGHTS: Final = (socket.SOL_SOCKET, getattr(socket, "SCM_RIGHTS", 1))
RIGHTS_MAX: Final = 253  # descriptors in one message: Linux' SCM_MAX_FD
_NO_LENGTH: Any = object()

# By the id of its ``socket.socket``, which has no room for further attributes.
STATES: dict[int, SocketState] = {}


class SocketState:
    """The state of one ``socket.socket``. Its public methods replace those of ``_socket.socket``."""

    def __init__(self, sock: socket.socket, descriptor: Descriptor, timeout: float | None) -> None:
        assert isinstance(descriptor.file, SimSocket)
        self.file = descriptor.file
        self.family = self.file.family
        self.type = self.file.type
        self.proto = self.file.proto
        self.timeout = timeout
        self._descriptor: Descriptor | None = descriptor
        if timeout is not None:
            self.file.is_blocking = False
        key = id(sock)
        states = STATES  # the global may be gone when Python shuts down

        def on_drop(_: object) -> None:
            state = states.pop(key, None)
            if state is not None and state._descriptor is not None:
                state._descriptor.close_for_finalizer()

        self._reference = weakref.ref(sock, on_drop)
        states[key] = self

    @property
    def wait_s(self) -> float | None:
        """How long a call may wait. Another descriptor of the same file may have made it non-blocking."""
        return self.timeout if self.timeout is not None or self.file.is_blocking else 0.0

    def _open(self) -> SimSocket:
        descriptor = self._descriptor
        if descriptor is None or not descriptor.is_open:
            raise os_error(errno.EBADF)
        return self.file

    def _table(self) -> DescriptorTable:
        return self.file.kernel.kernels.table()

    # -- the descriptor ----------------------------------------------------------------------------------------------

    def fileno(self) -> int:
        descriptor = self._descriptor
        if descriptor is None or descriptor.table is None or descriptor.table.is_closed:
            return -1
        return descriptor.number

    def detach(self) -> int:
        number = self.fileno()
        self._descriptor = None
        return number

    def close(self) -> None:
        descriptor = self._descriptor
        if descriptor is None or self.detach() < 0:
            return
        if not descriptor.is_open:
            raise os_error(errno.EBADF)  # the program has closed its number
        descriptor.close()

    def settimeout(self, timeout: Any, /) -> None:
        self.timeout = checked_timeout(timeout)
        if self.fileno() >= 0:
            self._open().is_blocking = timeout is None

    def gettimeout(self) -> float | None:
        return self.timeout

    def setblocking(self, flag: bool, /) -> None:
        self.settimeout(None if flag else 0.0)

    def getblocking(self) -> bool:
        return self.timeout != 0

    def setsockopt(self, level: int, option: int, value: Any, length: int = _NO_LENGTH, /) -> None:
        if (value is None) == (length is _NO_LENGTH):
            raise TypeError("setsockopt() takes a value, or else None and a length")
        data = bytes(length) if value is None else value
        self._open().setsockopt(operator.index(level), operator.index(option), data)

    def getsockopt(self, level: int, option: int, length: int = 0, /) -> int | bytes:
        file = self._open()
        if not 0 <= length <= LENGTH_MAX:
            raise OSError("getsockopt buflen out of range")
        if not length:
            return file.getsockopt(level, option)
        data = file.options.raw(level, option) or INTEGER.pack(file.getsockopt(level, option))
        is_number = len(data) == INTEGER.size and (level, option) not in _STRUCTURES and level == socket.SOL_SOCKET
        return data[:length] if is_number else data[:length].ljust(length, b"\0")

    # -- connections -------------------------------------------------------------------------------------------------

    def bind(self, address: Any, /) -> None:
        self._open().bind(address)

    def listen(self, backlog: int = 0, /) -> None:
        if abs(operator.index(backlog)) >= 1 << 31:
            raise OverflowError(f"the backlog must fit into a C int, got {backlog}")
        self._open().listen()

    def _accept(self) -> tuple[int, Any]:
        accepted = self._open().accept(self.wait_s)
        return self._table().add(accepted).number, accepted.getpeername()

    def connect(self, address: Any, /) -> None:
        self._open().connect(address, self.wait_s)

    def connect_ex(self, address: Any, /) -> int:
        try:
            self.connect(address)
        except OSError as error:
            return error.errno or errno.EAGAIN  # a timeout has no number
        return 0

    def getsockname(self) -> Any:
        return self._open().getsockname()

    def getpeername(self) -> Any:
        return self._open().getpeername()

    def shutdown(self, how: int, /) -> None:
        if abs(operator.index(how)) >= 1 << 31:
            raise OverflowError(f"the argument of shutdown() must fit into a C int, got {how}")
        if how not in (socket.SHUT_RD, socket.SHUT_WR, socket.SHUT_RDWR):
            raise os_error(errno.EINVAL)
        self._open().shutdown(how)

    # -- sending -----------------------------------------------------------------------------------------------------

    def send(self, data: Any, flags: int = 0, /) -> int:
        return self._open().send(data if type(data) is bytes else _view(data), flags, self.wait_s)

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        rest = memoryview(bytes(_view(data)))
        began = self.file.kernel.network.loop.now
        while rest:
            rest = rest[self._open().send_some(rest, flags, self.wait_s, began) :]

    def sendto(self, *args: Any) -> int:
        if len(args) not in (2, 3):
            raise TypeError(f"sendto() takes 2 or 3 arguments ({len(args)} given)")
        data = bytes(_view(args[0]))
        flags = operator.index(args[1]) if len(args) == 3 else 0
        if args[-1] is None:
            raise TypeError("sendto(): AF_INET address must be tuple, not NoneType")
        return self._open().send_message(data, Control(), args[-1], flags, self.wait_s)

    def sendmsg(self, buffers: Iterable[Any], ancillary: Any = (), flags: int = 0, address: Any = None, /) -> int:
        data = b"".join(map(_view, [*buffers]))
        items = [_ancillary_item(item) for item in ancillary]
        flags = operator.index(flags)
        file = self._open()
        rights = b"".join(value for level, kind, value in items if (level, kind) == RIGHTS)
        numbers = array.array("i", rights[: len(rights) - len(rights) % INTEGER.size])
        if len(numbers) > RIGHTS_MAX:
            raise os_error(errno.EINVAL)
        held: list[Descriptor] = []  # so that a duplicate is closed again if the message is not sent
        try:
            for number in numbers:
                held.append(Descriptor(open_file_of(file.kernel, self._table(), number)))
            control = Control(items, [descriptor.file for descriptor in held])
            return file.send_message(data, control, address, flags, self.wait_s)
        finally:
            for descriptor in held:
                descriptor.discard()

    # -- receiving ---------------------------------------------------------------------------------------------------

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        if operator.index(size) < 0:
            raise ValueError("negative buffersize in recv")
        return self._open().receive(size, flags, self.wait_s) if size else b""

    def recvfrom(self, size: int, flags: int = 0, /) -> tuple[bytes, Any]:
        if operator.index(size) < 0:
            raise ValueError("negative buffersize in recvfrom")
        data, _, _, address = self.recvmsg(size, 0, flags)
        return data, address

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        view = _writable_part(buffer, nbytes)
        data = self.recv(len(view), flags)
        view[: len(data)] = data
        return len(data)

    def recvfrom_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> tuple[int, Any]:
        view = _writable_part(buffer, nbytes)
        data, address = self.recvfrom(len(view), flags)
        view[: len(data)] = data
        return len(data), address

    def recvmsg(self, size: int, ancillary_size: int = 0, flags: int = 0, /) -> tuple[bytes, list[Any], int, Any]:
        if operator.index(size) < 0 or operator.index(ancillary_size) < 0:
            raise ValueError("negative buffer size in recvmsg()")
        message = self._open().receive_message(size, operator.index(flags), self.wait_s)
        items, is_cut = self._ancillary_of(message, ancillary_size)
        return message.data, items, message.flags | (socket.MSG_CTRUNC if is_cut else 0), message.address

    def recvmsg_into(self, buffers: Iterable[Any], ancillary_size: int = 0, flags: int = 0, /) -> tuple[Any, ...]:
        views = [_writable_part(buffer, 0) for buffer in buffers]
        data, *rest = self.recvmsg(sum(map(len, views)), ancillary_size, flags)
        return scatter(data, views), *rest

    def _ancillary_of(self, message: Message, space: int) -> tuple[list[tuple[int, int, bytes]], bool]:
        """Return the ancillary data that fits into ``space`` bytes, and whether some did not."""
        if message.passed:
            count = max(0, space - socket.CMSG_LEN(0)) // INTEGER.size
            numbers = [self._install(descriptor) for descriptor in message.passed[:count]]
            for descriptor in message.passed:
                descriptor.discard()
            rights = [(*RIGHTS, array.array("i", numbers).tobytes())] if numbers else []
            return rights, count < len(message.passed)
        items = []
        is_cut = False
        for level, kind, value in message.ancillary:
            is_cut |= space < socket.CMSG_LEN(len(value))
            if space >= socket.CMSG_LEN(0):
                items.append((level, kind, value[: space - socket.CMSG_LEN(0)]))
            space -= socket.CMSG_SPACE(len(value))
        return items, is_cut

    def _install(self, passed: Descriptor) -> int:
        """Give the calling process a descriptor of a file that it has received."""
        table = self._table()
        if isinstance(passed.file, RealFile):
            own = RealFile.duplicate(self.file.kernel, table, passed.file.real)
            number = own.add_under_real_number(table)
        else:
            number = table.add(passed.file).number
        descriptor = table.find(number)
        assert descriptor is not None
        descriptor.is_inheritable = True
        return number


_STRUCTURES: Final = {
    (socket.SOL_SOCKET, getattr(socket, name))
    for name in ("SO_LINGER", "SO_RCVTIMEO", "SO_SNDTIMEO", "SO_PEERCRED")
    if hasattr(socket, name)
}


def checked_timeout(timeout: Any) -> float | None:
    if timeout is None:
        return None
    seconds = float(timeout if hasattr(timeout, "__float__") else operator.index(timeout))
    if math.isnan(seconds) or seconds < 0:
        raise ValueError("Timeout value out of range")
    if threading.TIMEOUT_MAX < seconds < math.inf:
        raise OverflowError("timeout doesn't fit into C timeval")
    return seconds


def _view(data: Any) -> memoryview:
    try:
        return memoryview(data).cast("B")
    except TypeError:
        raise TypeError(f"a bytes-like object is required, not {type(data).__name__!r}") from None


def _writable_part(buffer: Any, size: int) -> memoryview:
    view = _view(buffer)
    if view.readonly:
        raise TypeError(f"a read-write bytes-like object is required, not {type(buffer).__name__!r}")
    if not 0 <= size <= len(view):
        raise ValueError(f"cannot receive {size} bytes into a buffer of {len(view)}")
    return view[:size] if size else view


def _ancillary_item(item: Any) -> tuple[int, int, bytes]:
    if not isinstance(item, tuple | list) or len(item) != 3:
        raise TypeError("sendmsg() takes each ancillary item as a sequence of a level, a type and data")
    level, kind, value = item
    return operator.index(level), operator.index(kind), bytes(_view(value))


def scatter(data: bytes, views: Iterable[memoryview]) -> int:
    """Fill the buffers one after the other with ``data``, and return its length."""
    rest = memoryview(data)
    for view in views:
        part = rest[: len(view)]
        view[: len(part)] = part
        rest = rest[len(part) :]
    return len(data)


def redirecting(name: str, original: Any) -> Any:
    """Return the replacement for an attribute of ``_socket.socket``. It leaves real sockets to ``original``."""
    states = STATES
    if not callable(original):
        return property(lambda sock: getattr(states[id(sock)], name) if id(sock) in states else original.__get__(sock))
    own: Callable[..., Any] = getattr(SocketState, name)

    def method(sock: socket.socket, /, *args: Any, **options: Any) -> Any:
        state = states.get(id(sock))
        return original(sock, *args, **options) if state is None else own(state, *args, **options)

    method.__name__ = name
    method.__code__ = method.__code__.replace(co_name=name)  # threads are switched after calls of known names
    return method


_ATTRIBUTES: Final = ("family", "type", "proto", "timeout", "_accept")
REDIRECTED: Final = (*_ATTRIBUTES, *(name for name in vars(SocketState) if name[0] != "_" and name != "wait_s"))
