"""A socket at a path, which only its owner can use.

On Unix it is a Unix socket. Python has none on Windows, so there the path is a private file with a loopback port and a
token, which a client sends first. The server locks that file for as long as it has the port. So a client never talks to
a program that has taken over the port of a crashed server.
"""

import errno
import os
import re
import select
import socket
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import BinaryIO

from gossamer.transport.system import INTERRUPT_POLL_S, files
from gossamer.transport.system.private_files import create_private, find_exposure

PATH_BYTES_MAX = 100  # of sockaddr_un's 104 (macOS) to 108 (Linux)
CONNECT_S = 1.0  # on loopback only a full backlog takes any time
_LOOPBACK = "127.0.0.1"
_ADDRESS = re.compile(rb"port (\d{1,5}) token ([0-9a-f]{64})\n")
_ADDRESS_BYTES_MAX = 128


class LocalListener:
    """Listens at ``path``. Pass its ``socket`` and ``token`` to ``serve_locally``.

    Raises ``OSError`` if the path is too long, or its disk can hold no such socket.
    """

    def __init__(self, path: Path, backlog: int) -> None:
        self.token = b""
        self._file: BinaryIO | None = None
        with ExitStack() as opened:
            self.socket = opened.enter_context(new_socket())
            if sys.platform == "win32":
                self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)
                self.socket.bind((_LOOPBACK, 0))
                self.socket.listen(backlog)
                self._file = opened.enter_context(create_private(path))
                self._publish(path, self._file)
            else:
                self._bind(path)
                self.socket.listen(backlog)
            opened.pop_all()

    def withdraw(self) -> None:
        """Stop new clients from connecting on Windows. Call this before the socket is closed and the path removed."""
        if self._file is not None:
            files.unlock(self._file)
            self._file.close()

    def _bind(self, path: Path) -> None:
        if len(os.fsencode(path)) > PATH_BYTES_MAX:
            raise OSError(errno.ENAMETOOLONG, "the path is too long for a socket", str(path))
        before = os.umask(0o177)  # so that no other user can connect, not even for a moment
        try:
            self.socket.bind(os.fspath(path))
        finally:
            os.umask(before)

    def _publish(self, path: Path, file: BinaryIO) -> None:
        if exposure := find_exposure(path, file.fileno()):
            raise OSError(errno.EPERM, exposure.cause, str(path))
        files.lock(file)
        self.token = os.urandom(32).hex().encode()
        file.write(b"port %d token %s\n" % (self.socket.getsockname()[1], self.token))
        file.flush()


def new_socket() -> socket.socket:
    if sys.platform == "win32":
        made = socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return made
    else:
        return socket.socket(socket.AF_UNIX)


def is_socket(path: Path) -> bool:
    """Whether a ``LocalListener`` has made ``path``, on any system."""
    if not path.is_file():
        return path.is_socket()
    with path.open("rb") as file:
        return _ADDRESS.fullmatch(file.read(_ADDRESS_BYTES_MAX)) is not None


def spare_folder() -> Path:
    """A new private folder that can hold a socket."""
    import tempfile

    if sys.platform == "win32":
        parent = tempfile.gettempdir()
    else:
        parent = min(tempfile.gettempdir(), "/tmp", key=len)  # TMPDIR may be too long
    return Path(tempfile.mkdtemp(prefix="gossamer-", dir=parent))


def connect(client: socket.socket, path: Path) -> None:
    """Connect ``client`` to the server at ``path``.

    Raises ``BlockingIOError`` if its backlog is full, ``PermissionError`` if it is another user's, and ``OSError``.
    """
    if sys.platform != "win32":
        client.connect(os.fspath(path))
    else:
        with path.open("rb") as file:
            address = _ADDRESS.fullmatch(file.read(_ADDRESS_BYTES_MAX))
            if address is None or not _is_locked(file):
                raise ConnectionRefusedError
            port, token = address.groups()
            timeout = client.gettimeout()
            client.settimeout(CONNECT_S)
            failure = client.connect_ex((_LOOPBACK, int(port)))
            if not _is_locked(file):  # the server has ended meanwhile
                raise ConnectionRefusedError
        if failure:
            raise BlockingIOError
        client.sendall(token)
        client.settimeout(timeout)


def _is_locked(file: BinaryIO) -> bool:
    with suppress(BlockingIOError):
        files.lock(file, shared=True)
        files.unlock(file)
        return False
    return True


def wait_until_ready(client: socket.socket, timeout_s: float, *, to_send: bool = False) -> bool:
    """Return whether ``client`` can receive or send, or has failed. On Windows, Ctrl-C does not interrupt this."""
    if sys.platform == "win32":
        return any(select.select([] if to_send else [client], [client] if to_send else [], [client], timeout_s))
    else:
        poll = select.poll()  # ``select`` refuses descriptors above 1023
        poll.register(client, select.POLLOUT if to_send else select.POLLIN)
        return bool(poll.poll(1000 * timeout_s))


def receive(client: socket.socket, count: int) -> bytes:
    """A blocking ``recv`` that Ctrl-C interrupts."""
    if sys.platform == "win32":
        timeout = client.gettimeout()
        began = time.monotonic()
        while not select.select([client], [], [], INTERRUPT_POLL_S)[0]:
            if timeout is not None and time.monotonic() - began >= timeout:
                raise TimeoutError
    return client.recv(count)
