"""Commands and nodes of 0.3 and earlier are refused. Their messages are written out here as 0.3 sends them."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import msgpack
import pytest

from gossamer.mesh.cli.__main__ import run
from gossamer.mesh.control.data_directories import SOCKET, announce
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
