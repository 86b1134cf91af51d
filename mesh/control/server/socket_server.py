"""The server side of the control socket, inside the node."""

import asyncio
import contextlib
import logging
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import msgspec

from gossamer.mesh.base.pinned_path import file_identity
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.control.link_session import changed
from gossamer.mesh.control.machine.data_directories import SOCKET
from gossamer.mesh.control.machine.socket_session import CHANNEL, EXTEND, HELLO, LENGTH, REQUEST_BYTES_MAX, frame
from gossamer.mesh.control.server.attach import clients_of
from gossamer.mesh.control.server.dispatch import Head, decode_as
from gossamer.mesh.control.server.process import Leave, Process
from gossamer.mesh.control.server.responder import Responder
from gossamer.mesh.control.session import Channel, Kind, Session, pack, unpack
from gossamer.mesh.core.extension import RELEASE
from gossamer.mesh.core.node import CoreNode
from gossamer.transport.runtime.process_forks import hold
from gossamer.transport.system.files import remove
from gossamer.transport.system.local_server import serve_locally
from gossamer.transport.system.local_socket import LocalListener, spare_folder
from gossamer.transport.system.network import stop_accepting
from gossamer.transport.system.paths import make_link
from gossamer.transport.tasks import start_later

CLIENTS_MAX = 512  # connections, and so requests: enough for a shell loop with &; further ones are answered with Busy
DISCARD_INPUT_S = 1.0  # how long the input of a refused client is still read
ENVELOPE_BYTES = 16  # overhead that a message adds to its request
SHORT_COMMAND_S = 1.0  # guess: a command that is connected for longer may be watching without end
LONG_COMMAND_S = 600.0  # enough to import several million rows
POLL_S = 0.01
OUTDATED = "this command is too old for the node: use the gossamer that started the node"

log = logging.getLogger("gossamer.node")


class ControlServer:
    """Answers the commands of this user for one node.

    ``leave`` is called when a command asks the node to stop. ``chaos`` allows the requests that inject faults.
    ``invitation`` has the settings to join as this node did.
    """

    def __init__(
        self,
        node: CoreNode,
        data: Path,
        *,
        leave: Callable[[], None],
        version: str,
        chaos: bool = False,
        invitation: Mapping[str, Any] | None = None,
    ) -> None:
        self._node = node
        process = Process.of(node)
        process.data = self._data = data
        process.leave = leave
        process.version = version
        process.chaos = chaos
        process.invitation = invitation or {}
        self._responder = Responder(process.context, start_later)  # not the node's tasks: "leave" outlasts those
        self._listener: LocalListener | None = None
        self._server: asyncio.Server | None = None  # None while the listener's connections only wait
        self._is_stopping = False
        self._sessions: dict[Session, asyncio.Task[Any]] = {}  # each with the task that reads its connection
        self._file: tuple[int, int] | None = None  # the identity of the socket's file
        self._elsewhere: Path | None = None  # where the socket really is, when the data directory cannot hold it

    def listen(self) -> LocalListener:
        """Create the socket. The node must hold the data directory already: a socket found there is a left-over."""
        path = self._data / SOCKET
        remove(path)
        try:
            self._listener = LocalListener(path, CLIENTS_MAX)
        except OSError:  # the path is too long, or a shared folder (SMB, some virtual machines') holds no sockets
            remove(path)
            self._elsewhere = spare_folder()
            self._listener = LocalListener(self._elsewhere / SOCKET, CLIENTS_MAX)
            make_link(path, self._elsewhere / SOCKET)
        hold(self._listener.socket)
        self._file = file_identity(path)
        return self._listener

    async def start(self) -> None:
        """Answer commands, including those that have connected since ``listen``."""
        self._is_stopping = False
        listener = self._listener or self.listen()
        self._server = await serve_locally(listener.socket, listener.token, self._accept, CLIENTS_MAX)

    async def finish_commands(self) -> None:
        """Wait for the commands that are connected, since the next host of a shared directory cannot continue them."""

        def has_long_request() -> bool:
            return any(request.delays_takeover for _, request in self._responder.running.values())

        if not await wait_until(lambda: not self._sessions, POLL_S, SHORT_COMMAND_S) and has_long_request():
            log.warning("this process ends once its node has answered a command, such as an import")
            await wait_until(lambda: not has_long_request(), POLL_S, LONG_COMMAND_S)

    async def stop(self) -> None:
        """Answer no more, and remove the socket. Commands that asked the node to leave continue to wait."""
        if self._server is None or self._listener is None:
            return
        self._is_stopping = True
        # The directory may have been deleted and created again, and then has the socket of another node.
        is_replaced = file_identity(self._data / SOCKET) not in (None, self._file)
        self._listener.withdraw()
        with contextlib.closing(self._server):
            await stop_accepting(self._listener.socket)
        running = self._responder.running.values()
        await self._end_sessions(but=[channel.session for channel, request in running if isinstance(request, Leave)])
        if not is_replaced:
            remove(self._data / SOCKET)
        if self._elsewhere is not None:
            shutil.rmtree(self._elsewhere, ignore_errors=True)  # a clean-up of /tmp may have removed it
        self._listener = None
        self._server = None

    async def end_leave_requests(self) -> None:
        """The node has stopped: let ``gossamer leave`` return."""
        await self._end_sessions(but=[])

    async def _end_sessions(self, but: list[Session]) -> None:
        readers = [task for session, task in self._sessions.items() if session not in but]
        requests = [task for task, (channel, _) in self._responder.running.items() if channel.session not in but]
        for task in readers:
            task.cancel()  # which closes its session, and that cancels its requests
        await asyncio.gather(*readers, *requests, return_exceptions=True)

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._is_stopping:  # it was accepted just before ``stop``, which found no session to end
            writer.close()
            return
        task = asyncio.current_task()
        assert task is not None
        session = _ServerSession(writer, self._responder.start)
        self._sessions[session] = task
        try:
            if len(self._sessions) > CLIENTS_MAX:
                session.write({"error": "Busy", "text": f"{CLIENTS_MAX} commands are already running; try again"})
            elif (key := await session.read(reader)) is not None:
                if clients_of(self._node).extend_session(key, writer):
                    session.detach()
                    return
                session.write({"error": "Busy", "text": "this node has no such session, or too many connections"})
            await self._discard_input(reader, writer)
        except OSError, asyncio.IncompleteReadError:
            pass  # the command disconnected
        except asyncio.CancelledError:
            pass  # the node stops; the client sees the connection close
        finally:
            del self._sessions[session]
            session.close()

    async def _discard_input(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Briefly discard further input. Closing with unread bytes resets the connection, which may lose the answer."""
        if len(self._sessions) > 2 * CLIENTS_MAX or writer.is_closing():
            return
        writer.write_eof()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(DISCARD_INPUT_S):
                while await reader.read(1 << 16):
                    pass


class _Extend(msgspec.Struct):
    key: bytes


class _ServerSession(Session):
    """The node's end of a ``SocketSession``."""

    def __init__(self, writer: asyncio.StreamWriter, on_request: Callable[[Channel, bytes], None]) -> None:
        super().__init__(on_request, on_close=writer.close)
        self._has_greeted = False
        self._writer = writer

    def detach(self) -> None:
        """Leave the connection open at the end of this session."""
        self._on_close = None

    async def read(self, reader: asyncio.StreamReader) -> bytes | None:
        """Read messages, and stop at one that is too large. If a client begins with ``EXTEND``, return its key."""
        while True:
            await self._writer.drain()  # a command that reads no answers gets no further ones
            (size,) = LENGTH.unpack(await reader.readexactly(LENGTH.size))
            if size > REQUEST_BYTES_MAX + ENVELOPE_BYTES:
                self.write({"error": "TooLarge", "text": f"a request must be at most {REQUEST_BYTES_MAX} bytes"})
                return None
            raw = await reader.readexactly(size)
            try:
                if not self._has_greeted and Head.of(raw).do == EXTEND:
                    return decode_as(raw, _Extend).key
                self._take(raw)
            except (ValueError, TypeError) as wrong:
                self.write({"error": "Malformed", "text": str(wrong)})

    def _take(self, raw: bytes) -> None:
        if self._has_greeted:
            _, kind, value = unpack(raw)
            self.receive(CHANNEL, kind, value)
        elif raw == HELLO:
            self._has_greeted = True
            self.write({"ok": True, "release": RELEASE})
        else:
            self.write({"error": "Outdated", "text": OUTDATED})

    def send(self, number: int, kind: Kind, value: Any) -> None:
        self.write((number, kind, value))

    def write(self, message: Any) -> None:
        if not self._writer.is_closing():  # uvloop raises a RuntimeError otherwise
            self._writer.write(frame(pack(message)))

    async def wait(self, channel: Channel) -> None:
        await changed(channel)
