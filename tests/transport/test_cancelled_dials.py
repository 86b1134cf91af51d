"""A dial that is called off while it connects: nothing is shown, nothing is left open."""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest

from gossamer.transport.base import SECOND
from gossamer.transport.network.certificate import server_context
from gossamer.transport.network.websocket import WebSocketTransport
from tests import inside

TRIES = 48


class Door:
    """A TLS server in a thread of its own: it answers also while the dialer's loop is busy. Counts who is there."""

    def __init__(self) -> None:
        self.address, self.came, self.open = "", 0, 0
        self._loop, self._over, self._ready = asyncio.new_event_loop(), asyncio.Event(), threading.Event()
        self._thread = threading.Thread(target=self._loop.run_until_complete, args=(self._serve(),))
        self._thread.start()
        assert self._ready.wait(60)

    async def _take(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.came, self.open = self.came + 1, self.open + 1
        try:
            while await reader.read(4096):
                pass
        except OSError:
            pass  # cut is as good as closed
        finally:
            self.open -= 1
            writer.close()

    async def _serve(self) -> None:
        server = await asyncio.start_server(self._take, "127.0.0.1", 0, ssl=server_context()[0])
        self.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        self._ready.set()
        await self._over.wait()
        server.close()

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._over.set)
        self._thread.join(60)
        self._loop.close()


@pytest.fixture
def door() -> Iterator[Door]:
    door = Door()
    yield door
    door.close()


def test_at_any_turn_of_uvloop_it_shows_nothing_and_leaves_nothing_open(door: Door) -> None:
    uvloop = pytest.importorskip("uvloop")
    uncaught: list[dict[str, Any]] = []

    async def all_turns() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: uncaught.append(context))
        transport = WebSocketTransport()
        for number in range(TRIES):
            dial = transport.dial(door.address, lambda _: None, 5 * SECOND)
            for _ in range(2 + number % 8):
                await asyncio.sleep(0)
                time.sleep(0.002)  # noqa: ASYNC251 - a busy loop: what the door answers is read in the next turn
            dial.cancel()
            await asyncio.sleep(0.001)
        async with asyncio.timeout(60):
            while door.open or inside.let_go(inside.connector(transport)):  # noqa: ASYNC110 - the door is in another thread
                await asyncio.sleep(0.01)
        await transport.close()

    uvloop.run(all_turns())
    assert uncaught == [] and door.came > 0


async def test_what_fails_after_it_was_called_off_shows_nothing() -> None:
    """``asyncio.shield`` logs it, with a traceback."""
    loop, uncaught = asyncio.get_running_loop(), list[dict[str, Any]]()
    loop.set_exception_handler(lambda _, context: uncaught.append(context))
    transport = WebSocketTransport()
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        dial = transport.dial(f"127.0.0.1:{server.getsockname()[1]}", lambda _: None, 60 * SECOND)
        there, _ = await loop.sock_accept(server)
        dial.cancel()
        await asyncio.sleep(0)
        assert inside.let_go(inside.connector(transport))
        there.close()
        while inside.let_go(inside.connector(transport)):  # noqa: ASYNC110
            await asyncio.sleep(0)
    await transport.close()
    assert uncaught == []


async def test_the_transports_end_is_theirs(door: Door) -> None:
    transport = WebSocketTransport()
    dial = transport.dial(door.address, lambda _: None, 5 * SECOND)
    for _ in range(100):
        await asyncio.sleep(0)
        if dial.task in asyncio.all_tasks() and len(asyncio.all_tasks()) > 2:
            break  # it connects
    dial.cancel()
    await asyncio.sleep(0)
    await transport.close()
    assert asyncio.all_tasks() == {asyncio.current_task()}
