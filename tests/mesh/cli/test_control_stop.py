"""A command that connects while the control socket closes."""

import asyncio
import gc
import socket
from contextlib import suppress
from pathlib import Path

import pytest

from gossamer import Node
from gossamer.mesh.control.machine.data_directories import SOCKET
from gossamer.mesh.control.machine.socket_session import HELLO, frame
from gossamer.mesh.control.server.socket_server import ControlServer


@pytest.mark.posix
@pytest.mark.parametrize("turns", range(8))  # after two, asyncio has accepted it, but has made no transport yet
async def test_no_connection_outlasts_the_stop(turns, tmp_path, monkeypatch):
    """A push asks again if its connection ends, but fails if a stopping node answers with an error."""
    monkeypatch.chdir(tmp_path)
    async with Node(open=True, listen="127.0.0.1:0", discovery=False) as node:
        server = ControlServer(node, Path(), leave=lambda: None, version="0")
        await server.start()
        with socket.socket(socket.AF_UNIX) as command:
            command.connect(SOCKET)
            command.setblocking(False)
            for _ in range(turns):
                await asyncio.sleep(0)
            await server.stop()
            answer = b""
            with suppress(ConnectionError):
                command.sendall(frame(HELLO))
                answer = await asyncio.get_running_loop().sock_recv(command, 100)
            assert answer == b""
    gc.collect()  # a transport that was made for a closed server would print a traceback
