"""A client's session over the control socket: a ``local_socket`` in the data directory, for the owner alone.

Each message follows four bytes with its length. The client begins with ``HELLO``, and the node answers
``{"ok": true, "release": NUMBER}`` or ``{"error": KIND, "text": …}``.

A node that names no release is too old. It gets no request, since it would ignore the fields that it does not know.
"""

import errno
import shlex
import struct
from contextlib import suppress
from pathlib import Path
from typing import Any

from gossamer.crdt.core.root_errors import ValueRefused
from gossamer.mesh.control.errors import ConnectionLost, ControlError, NoNode, OutdatedNode, Refused, Unanswered
from gossamer.mesh.control.machine import data_directories
from gossamer.mesh.control.session import MESSAGE_BYTES_MAX, Channel, Kind, Session, pack, unpack
from gossamer.transport.system import local_socket

REQUEST_BYTES_MAX = 5 << 20  # above the 4 MiB that the arguments of a call may have
LENGTH = struct.Struct(">I")
HELLO = pack({"do": "session"})
EXTEND = "extend-session"  # in place of ``HELLO``, with the key of a client's session: see ``client/socket_pool``
CHANNEL = 1  # a connection has one request at a time

_EMBEDDED = (
    "if it is part of a program, write Node(..., extensions=[gossamer.ControlSocket]), or use --join HOST:PORT "
    "where the command has that option. If it is starting or stopping, try again"
)
_UNKNOWN_OUTCOME = "the command may or may not have taken effect; check the node's output, and start it again"


def frame(raw: bytes) -> bytes:
    """Prefix an encoded message with its length."""
    return LENGTH.pack(len(raw)) + raw


class SocketSession(Session):
    """Carries one request to the node with this data directory. Its methods raise ``ControlError``.

    Its coroutines block for up to ``timeout`` seconds at a time, and never suspend, so they need no event loop.
    """

    def __init__(self, data: Path, timeout: float) -> None:
        self.socket = local_socket.new_socket()
        self.socket.settimeout(timeout)
        super().__init__(on_close=self.socket.close)
        self._data = data
        self._outgoing = frame(HELLO)

    def connect(self) -> None:
        """Raises ``NoNode`` if no node listens."""
        try:
            local_socket.connect(self.socket, data_directories.socket_of(self._data))
        except BlockingIOError:  # its backlog is full
            raise Unanswered.in_time() from None
        except OSError as failed:
            if failed.errno == errno.EACCES:
                raise NoNode(f"{self._data}: belongs to another user", "use that user's account") from None
            if data_directories.has_node_without_socket(self._data):
                raise NoNode(f"a node uses {self._data}, but it has no control socket", _EMBEDDED) from None
            # A program's directory does not remember its secret, as one of `gossamer up` does.
            command = f"gossamer up --data={shlex.quote(str(self._data))}"
            remedy = f"start one: {command}, with --secret-file FILE if its mesh has a secret"
            raise NoNode(f"no node runs with the data directory {self._data}", remedy) from None

    async def request(self, do: str, fields: dict[str, Any]) -> Channel:
        try:
            raw = pack({**fields, "do": do})
        except ValueRefused as wrong:
            raise ControlError(str(wrong), "use JSON with integers of at most 64 bits") from None
        if len(raw) > REQUEST_BYTES_MAX:
            raise ControlError(f"the request is too large: {len(raw)} bytes, the maximum is {REQUEST_BYTES_MAX}")
        self.connect()
        match await self._next_message():
            case {"error": "Malformed"}:  # it knows no sessions
                raise OutdatedNode(self._data)
            case {"error": kind, "text": text}:
                raise Refused(kind, text)
            case {"release": _}:
                pass
            case _:
                raise OutdatedNode(self._data)
        channel = self.open(raw)
        await self._flush()
        return channel

    def send(self, number: int, kind: Kind, value: Any) -> None:
        self._outgoing += frame(pack((number, kind, value)))

    async def wait(self, channel: Channel) -> None:
        message = await self._next_message()
        try:
            self.receive(*message)
        except (ValueError, TypeError) as wrong:
            raise _unreadable(wrong) from None

    async def _flush(self) -> None:
        if self._outgoing:
            with suppress(OSError):  # the node's last messages may still be readable, and then the read reports it
                await self._write(self._outgoing)
            self._outgoing = b""

    async def _next_message(self) -> Any:
        await self._flush()
        (size,) = LENGTH.unpack(await self._read_exactly(LENGTH.size))
        if size > MESSAGE_BYTES_MAX:
            raise _unreadable("it is too large")
        try:
            return unpack(await self._read_exactly(size))
        except ValueError as wrong:
            raise _unreadable(wrong) from None

    async def _read_exactly(self, count: int) -> bytes:
        parts = bytearray()
        while len(parts) < count:
            try:
                part = await self._read(min(count - len(parts), 1 << 20))
            except TimeoutError:
                raise Unanswered.in_time() from None
            except OSError:
                part = b""
            if not part:
                raise ConnectionLost("the node stopped before it answered", _UNKNOWN_OUTCOME)
            parts += part
        return bytes(parts)

    async def _write(self, raw: bytes) -> None:
        self.socket.sendall(raw)

    async def _read(self, count: int) -> bytes:
        return local_socket.receive(self.socket, count)


def _unreadable(why: object) -> Unanswered:
    return Unanswered(f"cannot read the node's answer ({why})", "check whether the node runs another version")
