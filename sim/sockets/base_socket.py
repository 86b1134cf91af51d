"""What simulated TCP and UDP sockets share."""

from __future__ import annotations

import _socket
import errno
import socket
from collections.abc import Callable, Iterable
from typing import Any, Final, NoReturn, Self

from sim.base.errors import NotSimulated
from sim.sockets.connection import os_error
from sim.sockets.kernel import Kernel, Waitable
from sim.sockets.names import ANY, Address, in_family
from sim.sockets.watcher import Watcher

MSG_DONTWAIT: Final[int] = getattr(socket, "MSG_DONTWAIT", 0)
SO_REUSEPORT: Final[int] = getattr(socket, "SO_REUSEPORT", 0)


class SimSocket(socket.socket, Waitable):
    """A socket without a real descriptor, so an inherited method fails with ``EBADF`` and reaches no network."""

    # Plain attributes hide the read-only ones of the base class.
    family: socket.AddressFamily = socket.AF_INET
    type: socket.SocketKind = socket.SOCK_STREAM
    proto: int = 0
    timeout: float | None = None

    def __init__(self, *args: object, **options: object) -> None:
        """Python calls this with the arguments of ``socket.socket(...)``, after ``open`` has made the socket."""

    @classmethod
    def open(cls, kernel: Kernel, family: int, proto: int) -> Self:
        sock = _socket.socket.__new__(cls)
        sock.family = socket.AddressFamily(family)
        sock.proto = proto
        sock._set_up(kernel)
        return sock

    def _set_up(self, kernel: Kernel) -> None:
        Waitable.__init__(self)
        self.kernel = kernel
        self.is_open = True
        self.timeout = socket.getdefaulttimeout()
        self.local: Address = (ANY, 0)
        self.peer: Address | None = None
        self.reader: Watcher | None = None
        self.writer: Watcher | None = None
        self._options: dict[tuple[int, int], Any] = {}
        self._error = 0
        self._io_refs = 0
        self._closed = False
        self._descriptor = kernel.add(self)

    def is_readable(self) -> bool:
        raise NotImplementedError

    def is_writable(self) -> bool:
        raise NotImplementedError

    def _on_change(self) -> None:
        if self.reader is not None:
            self.reader.poll()
        if self.writer is not None:
            self.writer.poll()
        if self.waiting:
            self.wake_waiting()

    def _check_open(self) -> None:
        if not self.is_open:
            raise os_error(errno.EBADF)

    def wait_until(self, is_ready: Callable[[], bool], flags: int = 0, began: int | None = None) -> None:
        """Block if this socket does. Raises ``TimeoutError`` when its timeout has passed since ``began``, or now."""
        if self.timeout != 0 and self.is_open and not flags & MSG_DONTWAIT and not is_ready():
            left_s = self.timeout
            if left_s is not None and began is not None:
                left_s -= (self.kernel.network.loop.now - began) / 1e9
            if not self.kernel.kernels.wait([self], lambda: not self.is_open or is_ready(), left_s):
                raise TimeoutError("timed out")
        if not self.is_open:
            raise os_error(errno.EBADF)

    def has_error(self) -> bool:
        return bool(self._error)

    def _take_error(self) -> int:
        error, self._error = self._error, 0
        return error

    def fileno(self) -> int:
        return self._descriptor if self.is_open else -1

    def release(self) -> None:
        """Close the descriptor. The inherited ``close`` calls this once the files of ``makefile`` are closed too."""
        if not self.is_open:
            return
        self.kernel.remove(self)
        self.is_open = False
        for watcher in (self.reader, self.writer):
            if watcher is not None:
                watcher.handle.cancel()
        self.reader = self.writer = None
        self.wake_waiting()

    def _real_close(self) -> None:
        self.release()

    def dup(self) -> NoReturn:
        raise NotSimulated("socket.dup and socket.detach are not simulated: pass the socket itself")

    def detach(self) -> int:
        return self.dup() if self.is_open else -1  # ``SSLSocket`` calls it after it has taken over

    # -- addresses ---------------------------------------------------------------------------------------------------

    def _resolve(self, address: Any) -> Address:
        host, port = address[:2]
        if not 0 <= port <= 0xFFFF:
            raise OverflowError("port must be 0-65535.")
        return self.kernel.kernels.resolver.gethostbyname(host), port

    def bind(self, address: Any) -> None:
        self._check_open()
        if self.local[1]:
            raise os_error(errno.EINVAL)
        self.local = self.kernel.bind(self, *self._resolve(address))

    def _ensure_port(self) -> None:
        if not self.local[1]:
            self.local = self.kernel.bind(self, ANY, 0)

    def _connect(self, address: Any) -> None:
        raise NotImplementedError

    def connect(self, address: Any) -> None:
        self._connect(address)

    def connect_ex(self, address: Any) -> int:
        try:
            self._connect(address)
        except OSError as error:
            return error.errno or errno.EAGAIN  # a timeout has no number
        return 0

    def getsockname(self) -> Any:
        self._check_open()
        return in_family(self.family, self.local)

    def getpeername(self) -> Any:
        self._check_open()
        if self.peer is None:
            raise os_error(errno.ENOTCONN)
        return in_family(self.family, self.peer)

    # -- options -----------------------------------------------------------------------------------------------------

    def setsockopt(self, level: int, option: int, value: Any, length: int = 0) -> None:
        self._check_open()
        self._options[level, option] = value

    def getsockopt(self, level: int, option: int, length: int = 0) -> Any:
        self._check_open()
        if (level, option) == (socket.SOL_SOCKET, socket.SO_ERROR):
            return self._take_error()
        if (level, option) == (socket.SOL_SOCKET, socket.SO_TYPE):
            return self.type
        return self._options.get((level, option), bytes(length) if length else 0)

    def shares_port(self) -> bool:
        return bool(self.getsockopt(socket.SOL_SOCKET, SO_REUSEPORT))

    def settimeout(self, timeout: float | None) -> None:
        if timeout is not None and timeout < 0:
            raise ValueError("Timeout value out of range")
        self.timeout = None if timeout is None else float(timeout)

    def gettimeout(self) -> float | None:
        return self.timeout

    def setblocking(self, flag: bool) -> None:
        self.timeout = None if flag else 0.0

    def getblocking(self) -> bool:
        return self.timeout != 0

    def set_inheritable(self, inheritable: bool) -> None:
        """There are no child processes."""

    def get_inheritable(self) -> bool:
        return False

    # -- other forms of ``send`` and ``recvfrom`` --------------------------------------------------------------------

    def sendall(self, data: Any, flags: int = 0) -> None:
        rest, began = memoryview(bytes(data)), self.kernel.network.loop.now
        while rest:
            self.wait_until(self.is_writable, flags, began)
            rest = rest[self.send(rest, flags) :]

    def sendmsg(self, buffers: Iterable[Any], ancillary: object = (), flags: int = 0, address: Any = None) -> int:
        parts = list(buffers)
        data = parts[0] if len(parts) == 1 else b"".join(parts)
        return self.send(data, flags) if address is None else self.sendto(data, flags, address)

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        return self.recvfrom_into(buffer, nbytes, flags)[0]

    def recvfrom_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> tuple[int, Any]:
        view = memoryview(buffer).cast("B")
        data, address = self.recvfrom(nbytes or len(view), flags)
        view[: len(data)] = data
        return len(data), address
