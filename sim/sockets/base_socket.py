"""What simulated TCP and UDP sockets share."""

from __future__ import annotations

import _socket
import errno
import socket
from collections.abc import Iterable
from typing import Any, Final, NoReturn, Self

from sim.base.errors import NotSimulated
from sim.sockets.connection import os_error
from sim.sockets.kernel import Kernel
from sim.sockets.names import ANY, Address, in_family
from sim.sockets.watcher import Watcher

MSG_DONTWAIT: Final[int] = getattr(socket, "MSG_DONTWAIT", 0)
SO_REUSEPORT: Final[int] = getattr(socket, "SO_REUSEPORT", 0)


def refuse_blocking(call: str) -> NoReturn:
    raise NotSimulated(
        f"socket.{call}: blocking sockets are not simulated. Use a library for asyncio, such as httpx.AsyncClient, "
        "or replace the call in the test"
    )


class SimSocket(socket.socket):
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
        self.kernel = kernel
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

    def _check_open(self) -> None:
        if self._closed:
            raise os_error(errno.EBADF)

    def _check_nonblocking(self, call: str, flags: int = 0) -> None:
        self._check_open()
        if self.timeout != 0 and not flags & MSG_DONTWAIT:
            refuse_blocking(call)

    def _take_error(self) -> int:
        error, self._error = self._error, 0
        return error

    def fileno(self) -> int:
        return -1 if self._closed else self._descriptor

    def close(self) -> None:
        if self._closed:
            return
        self.kernel.remove(self)
        self._closed = True
        for watcher in (self.reader, self.writer):
            if watcher is not None:
                watcher.handle.cancel()
        self.reader = self.writer = None

    def dup(self) -> NoReturn:
        raise NotSimulated("socket.dup and socket.detach are not simulated: pass the socket itself")

    detach = dup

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

    def connect_ex(self, address: Any) -> int:
        try:
            self.connect(address)
        except OSError as error:
            return error.errno or 0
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
        self.timeout = timeout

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
        rest = bytes(data)
        while rest:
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
