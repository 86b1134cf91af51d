"""A simulated Unix stream socket. As on Linux, its data arrives at once, and no fault of the network reaches it."""

import errno
import os
import socket
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from gossamer.sim.sockets.connection import os_error
from gossamer.sim.sockets.descriptors import HANG_UP, Descriptor, OpenFile
from gossamer.sim.sockets.kernel import MSG_DONTWAIT, Control, Kernel, Message, StreamSocket

AF_UNIX: Final[int] = getattr(socket, "AF_UNIX", 1)
BUFFER_BYTES: Final = 212_992  # Linux' wmem_default
BACKLOG_MAX: Final = 4096  # Linux' somaxconn
PATH_BYTES_MAX: Final = 108  # with the null byte that ends a name in the file system


class _Segment(NamedTuple):
    data: bytes
    passed: list[Descriptor]  # they arrive with its first byte


class UnixSocket(StreamSocket):
    def __init__(self, kernel: Kernel, family: int = AF_UNIX, proto: int = 0) -> None:
        super().__init__(kernel, family, proto)
        self._name = b""
        self._key: object = None  # in the kernel's ``unix_names``
        self._backlog: deque[UnixSocket] | None = None  # while it listens
        self._other: UnixSocket | None = None
        self._inbox: deque[_Segment] = deque()
        self._unread_bytes = 0
        self._is_at_eof = False  # no more data will arrive
        self._is_shut = False  # it may send no more

    @classmethod
    def pair(cls, kernel: Kernel) -> tuple[UnixSocket, UnixSocket]:
        one = cls(kernel)
        return one, one._new_other()

    def _new_other(self) -> UnixSocket:
        self._other = UnixSocket(self.kernel)
        self._other._other = self
        return self._other

    @property
    def is_listening(self) -> bool:
        return self._backlog is not None

    def has_input(self) -> bool:
        return bool(self._inbox or self._is_at_eof or self._backlog)

    def is_writable(self) -> bool:
        if self._other is None:
            return self._backlog is None
        return self._is_shut or self._other._unread_bytes < BUFFER_BYTES

    def events(self) -> int:
        return super().events() | (HANG_UP if self._is_at_eof and self._is_shut else 0)

    # -- names -------------------------------------------------------------------------------------------------------

    def bind(self, address: Any) -> None:
        name = _encode(address)
        if self._name:
            if not name:
                return
            raise os_error(errno.EINVAL)
        if not name:
            name = b"\0%05x" % self.kernel.machine.free_port()  # Linux' autobind
        if not name.startswith(b"\0"):
            try:
                os.close(os.open(name, os.O_CREAT | os.O_EXCL))
            except FileExistsError:
                raise os_error(errno.EADDRINUSE) from None
        elif name in self.kernel.unix_names:
            raise os_error(errno.EADDRINUSE)
        self._name = name
        self._key = _key_of(name)
        self.kernel.unix_names[self._key] = self

    def describe(self) -> str:
        return f"Unix socket {self.getsockname()!r}" if self._name else "Unix socket without a name"

    def getsockname(self) -> str | bytes:
        return self._name if self._name.startswith(b"\0") else os.fsdecode(self._name)

    def getpeername(self) -> str | bytes:
        return self._connected().getsockname()

    def _connected(self) -> UnixSocket:
        if self._other is None:
            raise os_error(errno.ENOTCONN)
        return self._other

    # -- connecting --------------------------------------------------------------------------------------------------

    def listen(self) -> None:
        if not self._name or self._other is not None:
            raise os_error(errno.EINVAL)
        if self._backlog is None:
            self._backlog = deque()

    def connect(self, address: Any, timeout: float | None) -> None:
        listener = self.kernel.unix_names.get(_key_of(_encode(address)))
        if not isinstance(listener, UnixSocket) or listener._backlog is None or listener._is_at_eof:
            raise os_error(errno.ECONNREFUSED)
        if self._other is not None or self._backlog is not None:
            raise os_error(errno.EINVAL if self._other is None else errno.EISCONN)
        if len(listener._backlog) >= BACKLOG_MAX:
            raise os_error(errno.EAGAIN)
        accepted = self._new_other()
        accepted._name = listener._name
        listener._backlog.append(accepted)
        listener.on_change()

    def accept(self, timeout: float | None) -> UnixSocket:
        return self.call_when(lambda: self._backlog is None or self.has_input(), self._accept_next, timeout)

    def _accept_next(self) -> UnixSocket:
        if not self._backlog:
            raise os_error(errno.EINVAL if self._backlog is None or self._is_at_eof else errno.EAGAIN)
        return self._backlog.popleft()

    # -- data --------------------------------------------------------------------------------------------------------

    def send_some(self, data: Any, flags: int, timeout: float | None, began: int | None = None) -> int:
        return self._send_with(data, (), flags, timeout, began)

    def send_message(self, data: bytes, control: Control, address: Any, flags: int, timeout: float | None) -> int:
        if address is not None and _encode(address):
            raise os_error(errno.EOPNOTSUPP if self._other is None else errno.EISCONN)
        sent = self._send_with(data, control.files, flags, timeout)
        if sent < len(data) and timeout is None and not flags & MSG_DONTWAIT:
            sent += self.send(data[sent:], flags, timeout)
        return sent

    def _send_with(
        self, data: Any, files: Sequence[OpenFile], flags: int, timeout: float | None, began: int | None = None
    ) -> int:
        part = bytes(memoryview(data).cast("B")[:BUFFER_BYTES])
        send_now = partial(self._send_now, self._connected(), part, files)
        return self.call_when(self.is_writable, send_now, timeout, flags, began, socket.SO_SNDTIMEO)

    def _send_now(self, other: UnixSocket, data: bytes, files: Sequence[OpenFile]) -> int:
        if self._is_shut:
            raise os_error(errno.EPIPE)
        if not self.is_writable():
            raise os_error(errno.EAGAIN)
        data = data[: BUFFER_BYTES - other._unread_bytes]
        if data:
            other._inbox.append(_Segment(data, [Descriptor(file) for file in files]))
            other._unread_bytes += len(data)
            other.on_change()
        return len(data)

    def receive_some(self, size: int, flags: int, timeout: float | None) -> bytes:
        message = self.receive_message(size, flags & ~socket.MSG_WAITALL, timeout)
        for descriptor in message.passed:
            descriptor.discard()
        return message.data

    def receive_message(self, size: int, flags: int, timeout: float | None) -> Message:
        if self._other is None:
            raise os_error(errno.EINVAL)
        if flags & socket.MSG_WAITALL:
            return super().receive_message(size, flags, timeout)
        take = partial(self._take, self._other, size, peek=bool(flags & socket.MSG_PEEK))
        return self.call_when(self.has_input, take, timeout, flags)

    def _take(self, other: UnixSocket, size: int, *, peek: bool) -> Message:
        inbox = self._inbox
        if not inbox and (self._error or not self._is_at_eof):
            raise os_error(self.take_error() or errno.EAGAIN)
        address = other.getsockname() or None
        if peek:
            return Message(b"".join(segment.data for segment in inbox)[:size], address)
        data = bytearray()
        passed: list[Descriptor] = []
        while inbox and len(data) < size and not passed:
            part, passed = inbox.popleft()
            wanted = size - len(data)
            data += part[:wanted]
            if len(part) > wanted:
                inbox.appendleft(_Segment(part[wanted:], []))
        self._unread_bytes -= len(data)
        other.on_change()
        return Message(bytes(data), address, passed=passed)

    # -- ending ------------------------------------------------------------------------------------------------------

    def shutdown(self, how: int) -> None:
        is_reading_ended = how != socket.SHUT_WR
        is_writing_ended = how != socket.SHUT_RD
        self._is_at_eof |= is_reading_ended
        self._is_shut |= is_writing_ended
        self.on_change()
        if self._other is not None:
            self._other._is_shut |= is_reading_ended
            self._other._is_at_eof |= is_writing_ended
            self._other.on_change()

    def release(self) -> None:
        super().release()
        if self.kernel.unix_names.get(self._key) is self:
            del self.kernel.unix_names[self._key]
        if self._other is not None and self._inbox:
            self._other._error = errno.ECONNRESET
        self.shutdown(socket.SHUT_RDWR)
        while self._inbox:
            for descriptor in self._inbox.popleft().passed:
                descriptor.discard()
        while self._backlog:
            unaccepted = self._backlog.popleft()
            unaccepted._connected()._error = errno.ECONNRESET
            unaccepted.release()


def _encode(address: Any) -> bytes:
    name = os.fsencode(address) if isinstance(address, str) else bytes(memoryview(address))
    is_abstract = not name or name.startswith(b"\0")
    if len(name) > (PATH_BYTES_MAX if is_abstract else PATH_BYTES_MAX - 1):
        raise OSError("AF_UNIX path too long")
    return name if is_abstract else name.partition(b"\0")[0]


def _key_of(name: bytes) -> object:
    """Return what identifies a bound socket. For a path that is its file, which the program may rename or replace."""
    if name.startswith(b"\0"):
        return name
    status = os.stat(name)
    return status.st_dev, status.st_ino
