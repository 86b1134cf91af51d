"""The server side of the control socket, inside the node."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import socket
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from pathlib import Path
from typing import Any, NoReturn

import msgspec

from mesh.control import requests
from mesh.control.authorization import authorized
from mesh.control.connection import ANSWER_BYTES_MAX, LENGTH, REQUEST_BYTES_MAX, pack
from mesh.control.data_directories import SOCKET, SOCKET_PATH_BYTES_MAX, refer
from mesh.control.errors import ControlError
from mesh.control.node_requests import Leave, Process
from mesh.core.control_request import ControlRequest, ControlStream, NotSo
from mesh.core.extension import Extension
from mesh.core.node import CoreNode
from mesh.transport.process_forks import hold

CLIENTS_MAX = 512  # concurrent connections: enough for a shell loop with &; further ones are answered with Busy
DISCARD_INPUT_S = 1.0  # how long the input of a refused client is still read
STOPPING_S = 1.0  # between heartbeats to a `leave` that waits, so that its timeout does not run out
DISCONNECT_POLL_S = 0.5  # how often to check that a waiting command is still connected

# The errors that a request may normally raise, apart from the packages' root errors, which the caller names. Any
# other error is a bug: it is reported to the client, and raised again.
EXPECTED: tuple[type[Exception], ...] = (TimeoutError, OSError, ValueError, TypeError, LookupError)


AS_TYPED = {
    "`node.members()`": "gossamer members",
    "`node.dead_letters()`": "gossamer dead-letters",
    "`node.retire()`": "gossamer retire",
    "`node.discard_letters()`": "gossamer pending-letters discard",
}


class ControlServer:
    """Answers the commands of this user for one node.

    ``leave`` is called when a command asks the node to stop. ``chaos`` allows the requests that inject faults.
    ``invitation`` has the settings to join as this node did. ``errors`` are the root errors of the node's packages.
    Requests of one connection are answered in order, and connections are served concurrently.
    """

    def __init__(
        self, node: CoreNode, data: Path, *, leave: Callable[[], None], errors: tuple[type[Exception], ...],
        version: str, chaos: bool = False, invitation: Mapping[str, Any] | None = None,
    ) -> None:  # fmt: skip
        self._data, self._leave, self._version = data, leave, version
        self._node, process = node, Process.of(node)
        process.data, process.version, process.chaos, process.invitation = data, version, chaos, invitation or {}
        self._expected: tuple[type[Exception], ...] = (*EXPECTED, *errors, NotSo, ControlError)
        self._server: asyncio.Server | None = None
        self._clients: dict[asyncio.Task[None], None] = {}
        self._leave_requests: list[asyncio.Task[None]] = []  # their connections stay open until the node has stopped
        self._elsewhere: Path | None = None  # where the socket really is, when the data directory cannot hold it

    async def start(self) -> None:
        """Listen. The node must hold the data directory already: a socket found there is a left-over."""
        path = self._data / SOCKET
        path.unlink(missing_ok=True)
        if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX:
            try:
                await self._listen(path)
                return
            except OSError:  # shared folders (SMB, some virtual machines') hold no sockets
                path.unlink(missing_ok=True)
        short = min(tempfile.gettempdir(), "/tmp", key=len)  # TMPDIR may be as long
        self._elsewhere = Path(tempfile.mkdtemp(prefix="gossamer-", dir=short))
        await self._listen(self._elsewhere / SOCKET)
        refer(self._data, self._elsewhere / SOCKET)

    async def _listen(self, path: Path) -> None:
        listening = hold(socket.socket(socket.AF_UNIX))
        before = os.umask(0o177)  # so that no other user can connect, not even for a moment
        try:
            listening.bind(os.fspath(path))
            listening.listen(CLIENTS_MAX)
        except OSError:
            listening.close()
            raise
        finally:
            os.umask(before)
        self._server = await asyncio.start_unix_server(self._accept, sock=listening, backlog=CLIENTS_MAX)

    async def stop(self) -> None:
        """Answer no more, and remove the socket. Commands that asked the node to leave continue to wait."""
        if self._server is None:
            return
        self._server.close()
        await _cancel([each for each in self._clients if each not in self._leave_requests])
        (self._data / SOCKET).unlink(missing_ok=True)
        if self._elsewhere is not None:
            shutil.rmtree(self._elsewhere, ignore_errors=True)  # a clean-up of /tmp may have removed it
        self._server = None

    async def end_leave_requests(self) -> None:
        """The node has stopped: let ``gossamer leave`` return."""
        await _cancel(self._leave_requests)

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._clients[task] = None
        try:
            if len(self._clients) > CLIENTS_MAX:
                await self._send(writer, _error("Busy", f"{CLIENTS_MAX} commands are already running; try again"))
                await self._discard_input(reader, writer)
                return
            while await self._serve_one(reader, writer):
                pass
        except (ConnectionError, asyncio.IncompleteReadError):
            pass  # the command disconnected
        except asyncio.CancelledError:
            pass  # the node stops; the client sees the connection close
        finally:
            del self._clients[task]
            writer.close()

    async def _serve_one(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        """Read a request and answer it. Returns whether another may follow."""
        size = LENGTH.unpack(await reader.readexactly(LENGTH.size))[0]
        if size > REQUEST_BYTES_MAX:
            await self._send(writer, _error("TooLarge", f"a request has at most {REQUEST_BYTES_MAX} bytes, got {size}"))
            await self._discard_input(reader, writer)
            return False
        try:
            request = requests.decode(raw := await reader.readexactly(size), Extension.control_of(self._node))
            caller = requests.caller_in(raw)
        except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError, ValueError) as wrong:
            await self._send(writer, _error("Malformed", self._refusal(wrong)))
            return True
        try:
            if isinstance(request, ControlStream):
                await self._stream(
                    self._items_for(caller, request) if caller else request.items(self._node), reader, writer
                )
                return False
            answer = pack({"ok": await self._answer(request, caller, reader)}, ANSWER_BYTES_MAX)
        except ConnectionError:
            raise  # the command disconnected during the answer
        except self._expected as failed:
            answer = pack(_error(type(failed).__name__, _error_text(failed)), ANSWER_BYTES_MAX)
        except Exception as bug:
            await self._send(writer, _error("Bug", f"the node failed with {type(bug).__name__}; see its output"))
            raise
        await self._write(writer, answer)
        if isinstance(request, Leave):
            await self._leave_and_wait(writer)
        return True

    async def _leave_and_wait(self, writer: asyncio.StreamWriter) -> NoReturn:
        task = asyncio.current_task()
        assert task is not None
        self._leave_requests.append(task)
        self._leave()
        while True:
            await asyncio.sleep(STOPPING_S)
            await self._send(writer, {"stopping": True})

    def _refusal(self, wrong: Exception) -> str:
        """Why a request cannot be decoded. Older commands print this text, and later ones look for ``wrong`` in it."""
        if str(wrong).endswith("`$.do`"):
            return (
                f"the running node (gossamer {self._version}) does not know this request; "
                f"use the gossamer that started it ({wrong})"
            )
        return f"the request is not valid: {wrong}"

    async def _answer_for(self, caller: str, request: ControlRequest) -> Any:
        async with authorized(Process.of(self._node).context, request, caller) as check:
            answer = await request.answer(self._node)
            check()
            return answer

    async def _items_for(self, caller: str, request: ControlStream) -> AsyncGenerator[Any, None]:
        """Its first step runs in a task of its own, so each step is attributed to the caller separately."""
        context = Process.of(self._node).context
        async with authorized(context, request, caller) as check:
            items = request.items(self._node)
        async with contextlib.aclosing(items):
            while True:
                with context.guard.acting_for(caller) if context.guard else contextlib.nullcontext():
                    item = await anext(items, self)
                if item is self:
                    return
                check()
                yield item

    async def _answer(self, request: ControlRequest, caller: str, reader: asyncio.StreamReader) -> Any:
        """Return the node's answer. It is cancelled if the command disconnects, since a request may take a day."""
        answering = asyncio.ensure_future(self._answer_for(caller, request) if caller else request.answer(self._node))
        try:
            while not (await asyncio.wait((answering,), timeout=DISCONNECT_POLL_S))[0]:
                if reader.at_eof():
                    raise ConnectionResetError("the command went away")
            return answering.result()
        finally:
            answering.cancel()
            await asyncio.gather(answering, return_exceptions=True)

    async def _send(self, writer: asyncio.StreamWriter, message: dict[str, Any]) -> None:
        await self._write(writer, pack(message, ANSWER_BYTES_MAX))

    async def _write(self, writer: asyncio.StreamWriter, packed: bytes) -> None:
        if writer.is_closing():  # it would be lost in silence, and uvloop raises a RuntimeError for it
            raise ConnectionResetError("the command went away")
        writer.write(packed)
        await writer.drain()

    async def _discard_input(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Briefly discard further input. Closing with unread bytes resets the connection, which may lose the answer."""
        if len(self._clients) > 2 * CLIENTS_MAX:
            return
        writer.write_eof()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(DISCARD_INPUT_S):
                while await reader.read(1 << 16):
                    pass

    async def _stream(
        self, items: AsyncGenerator[Any, None], reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Send items until they end or the client disconnects. It must not send another request meanwhile."""
        first = asyncio.ensure_future(anext(items))
        tasks: list[asyncio.Future[Any]] = [first]
        try:
            await asyncio.sleep(0)  # the stream has subscribed by now, so it misses nothing after "started"
            await self._send(writer, {"started": True})
            sending = asyncio.ensure_future(self._send_all(first, items, writer))
            tasks += (asyncio.ensure_future(reader.read(1)), sending)
            await asyncio.wait(tasks[1:], return_when=asyncio.FIRST_COMPLETED)
            if sending.done():
                sending.result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await items.aclose()

    async def _send_all(
        self, first: asyncio.Future[Any], items: AsyncIterator[Any], writer: asyncio.StreamWriter
    ) -> None:
        with contextlib.suppress(StopAsyncIteration):
            await self._send(writer, {"item": await first})
        async for item in items:
            await self._send(writer, {"item": item})
        await self._send(writer, {"end": True})


async def _cancel(tasks: list[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def _error(kind: str, text: str) -> dict[str, str]:
    return {"error": kind, "text": text}


def _error_text(failed: BaseException) -> str:
    """Format an exception as one line, with Python calls replaced by their commands.

    The text of a ``KeyError`` is only its key's repr, and that of a ``TimeoutError`` is often empty.
    """
    if isinstance(failed, KeyError) and len(failed.args) == 1:
        return f"not found: {failed.args[0]}"
    text = " ".join(str(failed).split()) or type(failed).__name__
    for call, typed in AS_TYPED.items():
        text = text.replace(call, typed)
    return text
