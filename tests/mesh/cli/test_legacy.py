"""Commands and nodes of earlier releases. Their messages are written out here as 0.3 sends them."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import msgpack
import msgspec
import pytest

from mesh.control import legacy, requests
from mesh.control.connection import Client
from mesh.control.data_directories import SOCKET
from mesh.control.errors import Refused, UnknownRequest
from mesh.extensions.agents.control import Call, CallStream
from mesh.extensions.tasks.control import TaskSubmit
from tests.mesh.cli.fake import served

SELECTED = {"version": "2", "tags": ["gpu"], "namespace": "hr", "agent": None}
OF_CLIENT = {"capability": "f", "arguments": 1, "selected": SELECTED, "turn": None}
LIMITS = {"timeout": None, "retries": 1, "key": "k"}


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({"do": "call", "capability": "f"}, Call("f")),
        ({"do": "marked-call", "capability": "f"}, Call("f", form="marked")),
        ({"do": "marked-call-stream", "capability": "f"}, CallStream("f", form="marked")),
        (
            {"do": "client-call", **OF_CLIENT, **LIMITS},
            Call("f", 1, **SELECTED, **LIMITS, form="turn", is_external=True),
        ),
        ({"do": "client-stream", **OF_CLIENT}, CallStream("f", 1, **SELECTED, form="turn", is_external=True)),
        ({"do": "task-submit-2", "name": "t", "delay": 5.0}, TaskSubmit("t", delay=5.0)),
    ],
)
def test_a_request_is_translated_in_both_directions(old: dict[str, Any], new: Any) -> None:
    assert requests.decode(msgpack.packb(old), (type(new).__module__,)) == new
    assert msgpack.unpackb(legacy.downgrade_request(msgspec.msgpack.encode(new))).items() >= old.items()


def write(writer: asyncio.StreamWriter, message: Any) -> None:
    raw = msgpack.packb(message)
    writer.write(len(raw).to_bytes(4) + raw)


async def read(reader: asyncio.StreamReader) -> Any:
    return msgpack.unpackb(await reader.readexactly(int.from_bytes(await reader.readexactly(4))))


async def test_an_earlier_command_uses_this_node(tmp_path: Path) -> None:
    async with served(tmp_path) as node:
        node.sent = [("topic", 1)] * 20  # more than a window
        reader, writer = await asyncio.open_unix_connection(tmp_path / SOCKET)
        with closing(writer):
            write(writer, {"do": "status"})
            assert (await read(reader))["ok"]["name"] == "ann"
            write(writer, {"do": "former"})
            assert "does not know the request 'former'" in (await read(reader))["text"]
            write(writer, {"do": "subscribe", "pattern": "*"})
            assert [[*await read(reader)] for _ in range(41)] == [["started"], *[["item"]] * 39, ["end"]]
            write(writer, {"do": "leave"})
            assert await read(reader) == {"ok": True}
            await reader.read()
        assert not (tmp_path / SOCKET).exists()


async def test_this_command_uses_an_earlier_node(tmp_path: Path) -> None:
    malformed = {"error": "Malformed", "text": "the request is not valid"}
    answers = {
        "status": [{"ok": {"name": "ann"}}],
        "get": [{"error": "NotSo", "text": "no key"}],
        "watch": [{"started": True}, *[{"item": 1}] * 20, {"end": True}],
        "leave": [{"ok": True}, {"stopping": True}],
    }

    async def node(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError):
            while (do := (await read(reader))["do"]) not in answers:
                write(writer, malformed)
            for answer in answers.pop(do):
                write(writer, answer)

    def command() -> None:
        with Client(tmp_path) as client:
            assert client.ask("status") == {"name": "ann"}
            assert [*client.stream("watch")] == [1] * 20
            with pytest.raises(Refused, match="no key"):
                client.ask("get")
            with pytest.raises(UnknownRequest, match="earlier release"):
                client.ask("voters.status")
            client.leave()

    async with await asyncio.start_unix_server(node, tmp_path / SOCKET):
        await asyncio.to_thread(command)
    assert not answers


def test_a_member_that_does_not_know_a_request_is_to_be_upgraded() -> None:
    refused = Refused.of(["", "ValidationError", "Invalid value 'export' - at `$.do`", None])
    assert isinstance(refused, UnknownRequest)
    assert "'export'" in refused.text and "upgrade that member" in refused.remedy
