"""Commands and a node that goes away, and a node whose commands go away."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path
from typing import Any

import pytest

from gossamer.mesh.control.errors import ConnectionLost
from gossamer.mesh.control.machine.async_client import AsyncClient
from gossamer.mesh.control.machine.connection import Client
from gossamer.mesh.control.machine.data_directories import SOCKET
from gossamer.mesh.control.machine.socket_session import HELLO, frame
from gossamer.mesh.control.session import Kind, pack
from gossamer.mesh.protocol.record import RELEASE
from tests.lan.lan import NEVER_S
from tests.mesh.cli.fake_node import FakeNode, served

# -- a node that goes away ---------------------------------------------------------------------------------------------
from tests.mesh.cli.test_control import ask


@pytest.mark.parametrize("answered_bytes", [0, 2, 50])
@pytest.mark.posix
async def test_a_request_whose_answer_breaks_off_is_not_sent_again(tmp_path: Path, answered_bytes: int) -> None:
    asked = []

    async def break_off(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if await reader.read(1000):
            writer.write(frame(pack({"ok": True, "release": RELEASE})))
            asked.append(await reader.read(1000))
            writer.write(frame(pack([1, Kind.END, "x" * 100]))[:answered_bytes])
        writer.close()

    async with await asyncio.start_unix_server(break_off, tmp_path / SOCKET):
        with pytest.raises(ConnectionLost, match="stopped before") as failed:
            await ask(tmp_path, "incr", key="n")
    assert failed.value.exit_code == 1 and "may or may not have taken effect" in failed.value.remedy
    assert len(asked) == 1


async def test_a_command_outlasts_a_restart_between_its_requests(tmp_path: Path) -> None:
    async with served(tmp_path):
        client = Client(tmp_path)
        assert await asyncio.to_thread(client.ask, "digest") == "d1"
    async with served(tmp_path):
        assert await asyncio.to_thread(client.ask, "digest") == "d1"


@pytest.mark.posix
def test_a_node_that_ended_before_it_accepted_went_away(tmp_path: Path) -> None:
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(tmp_path / SOCKET))
    listener.listen()
    with Client(tmp_path, timeout=NEVER_S) as client:
        listener.close()  # what waited in its backlog is reset
        with pytest.raises(ConnectionLost):
            client.ask("status")


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
@pytest.mark.posix
def test_a_command_that_goes_away_at_any_moment_is_no_bug(tmp_path: Path, loop: str, caplog) -> None:
    """Under uvloop a write to a connection that is gone is a RuntimeError: it surfaced, and "Bug" was told."""
    run = asyncio.run if loop == "asyncio" else pytest.importorskip("uvloop").run
    surfaced: list[Any] = []

    async def story() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: surfaced.append(context))
        async with served(tmp_path, SlowNode()):
            for turns in range(40):
                _, writer = await asyncio.open_unix_connection(str(tmp_path / SOCKET))
                large = {"do": "request", "to": "bob", "name": "x", "body": bytes(1 << 20)}
                raw = pack(large if turns % 2 else {"do": "subscribe", "pattern": "**"})
                writer.write(frame(HELLO) + frame(pack([1, Kind.REQUEST, raw])) if turns % 3 else frame(raw))
                for _ in range(turns // 2):
                    await asyncio.sleep(0)
                writer.transport.abort()
                await asyncio.sleep(0.005)
            assert await ask(tmp_path, "digest") == "d1"

    run(story())
    assert surfaced == caplog.records == []


class SlowNode(FakeNode):
    """Its answers are large, and take a turn of the loop or two."""

    async def request(
        self, to: Any, name: str, body: Any, timeout: float, priority: str = "normal", key: str = ""
    ) -> Any:
        await asyncio.sleep(0.001)
        return body


async def test_who_goes_away_while_it_waits_calls_its_question_off(tmp_path: Path) -> None:
    """Ctrl-C on a ``gossamer request`` left its handler at work elsewhere, for a day if it was asked so."""
    asked, called_off = asyncio.Event(), asyncio.Event()

    class Asked(FakeNode):
        async def request(self, *_: Any, **__: Any) -> Any:
            asked.set()
            try:
                await asyncio.Event().wait()
            finally:
                called_off.set()

    async with served(tmp_path, Asked()), asyncio.timeout(NEVER_S):
        client = AsyncClient(tmp_path)
        asking = asyncio.create_task(client.ask("request", to="bob", name="x", body=1, timeout=86_400.0))
        await asked.wait()
        asking.cancel()
        await called_off.wait()
        assert await client.ask("digest") == "d1"
