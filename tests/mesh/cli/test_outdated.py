"""Nodes before 0.9, and commands without sessions, are refused. Their messages are written out as they send them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import msgpack
import pytest

from gossamer import Client, MeshUnreachable, Node
from gossamer.mesh.cli.__main__ import run
from gossamer.mesh.control.errors import OutdatedNode
from gossamer.mesh.control.machine.async_client import AsyncClient
from gossamer.mesh.control.machine.data_directories import SOCKET, announce
from gossamer.mesh.control.session import Kind
from tests.mesh.cli.fake_node import served


def write(writer: asyncio.StreamWriter, message: Any) -> None:
    raw = msgpack.packb(message)
    writer.write(len(raw).to_bytes(4) + raw)


async def read(reader: asyncio.StreamReader) -> Any:
    return msgpack.unpackb(await reader.readexactly(int.from_bytes(await reader.readexactly(4))))


async def test_an_earlier_command_is_refused_with_the_remedy(tmp_path: Path) -> None:
    async with served(tmp_path):
        reader, writer = await asyncio.open_unix_connection(tmp_path / SOCKET)
        with closing(writer):
            write(writer, {"do": "leave"})
            answer = await read(reader)
        assert answer["error"] == "Outdated" and "started the node" in answer["text"]
        assert (tmp_path / SOCKET).exists()


@pytest.mark.parametrize("is_named", [False, True])
async def test_a_command_names_an_earlier_node(is_named, tmp_path: Path, monkeypatch, capsys) -> None:
    requests = []

    async def node(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError):
            while True:
                requests.append((await read(reader))["do"])
                write(writer, {"error": "Malformed", "text": "the request is not valid"})

    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    async with await asyncio.start_unix_server(node, tmp_path / SOCKET):
        announce(tmp_path)
        assert await asyncio.to_thread(run, ["put", "k", "v", *["--data", str(tmp_path)] * is_named]) == 1
    assert "too old" in capsys.readouterr().err
    assert set(requests) == {"session"}


@asynccontextmanager
async def node_without_release(data: Path) -> AsyncIterator[list[str]]:
    """A socket that greets as those of 0.7 and 0.8 do. Yields the requests that it has received."""
    requests = []

    async def node(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            await read(reader)
            write(writer, {"ok": True})
            while True:
                _, kind, raw = await read(reader)
                if kind == Kind.REQUEST:
                    requests.append(msgpack.unpackb(raw)["do"])
                    write(writer, [1, Kind.END, "done"])

    async with await asyncio.start_unix_server(node, data / SOCKET):
        yield requests


@pytest.mark.parametrize("command", [["put", "k", "v"], ["status"], ["leave"]], ids=" ".join)
async def test_a_command_sends_nothing_to_a_node_of_0_8(command: list[str], tmp_path: Path, capsys) -> None:
    async with node_without_release(tmp_path) as requests:
        assert await asyncio.to_thread(run, [*command, "--data", str(tmp_path)]) == 1
        with pytest.raises(OutdatedNode):
            await AsyncClient(tmp_path).ask("digest")
    error = capsys.readouterr().err
    assert "too old" in error and "upgrade it" in error
    assert requests == []


@pytest.mark.parametrize("shares", [False, True])
async def test_a_client_of_a_directory_names_its_node_of_0_8(shares: bool, tmp_path: Path) -> None:
    local: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False}
    async with Node(data=tmp_path, **local), node_without_release(tmp_path):  # the first has the lock
        with pytest.raises(MeshUnreachable, match=r"too old.*upgrade it"):
            await Client(data=tmp_path, timeout=1, **({"node": local} if shares else {})).start()
