"""The node's end of a connection in a client's ``SocketPool``."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from gossamer.mesh.control.link_session import QUEUED_BYTES_MAX, changed
from gossamer.mesh.control.machine.socket_session import LENGTH, REQUEST_BYTES_MAX, frame
from gossamer.mesh.control.session import Channel, Kind, Session, pack, unpack
from gossamer.transport.runtime.process_forks import hold


class PooledServerSession(Session, asyncio.Protocol):
    """Takes a connection over from the control socket's server, and is passed to ``on_close`` at its end.

    As a protocol it needs no task, and so one turn of the loop less for each request than a stream.
    """

    def __init__(
        self,
        writer: asyncio.StreamWriter,
        on_request: Callable[[Channel, bytes], None],
        on_close: Callable[[PooledServerSession], object],
    ) -> None:
        super().__init__(on_request, partial(on_close, self))
        self._writer = writer  # which closes the connection when it is collected
        self._incoming = bytearray()
        hold(self)
        writer.transport.set_protocol(self)
        writer.write(frame(pack({"ok": True})))

    def fileno(self) -> int:
        return -1 if self._writer.is_closing() else int(self._writer.get_extra_info("socket").fileno())

    def send(self, number: int, kind: Kind, value: Any) -> None:
        raw = frame(pack((number, kind, value)))
        if self._writer.transport.get_write_buffer_size() > QUEUED_BYTES_MAX:
            self._writer.transport.abort()
        if not self._writer.is_closing():  # uvloop raises a RuntimeError otherwise
            self._writer.write(raw)

    async def wait(self, channel: Channel) -> None:
        await changed(channel)

    def close(self) -> None:
        super().close()  # first, since the client takes the end of the connection for that of its request
        self._writer.close()

    def data_received(self, data: bytes) -> None:
        incoming = self._incoming
        incoming += data
        while self.is_open and len(incoming) >= LENGTH.size:
            (size,) = LENGTH.unpack_from(incoming)
            end = LENGTH.size + size
            if size > REQUEST_BYTES_MAX:
                self.close()
            if len(incoming) < end:
                return
            raw = bytes(incoming[LENGTH.size : end])
            del incoming[:end]
            try:
                self.receive(*unpack(raw))
            except ValueError, TypeError:
                self.close()

    def eof_received(self) -> None:
        self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self.close()
