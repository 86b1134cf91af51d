"""Commands and a node that goes away, and a node whose commands go away."""

from __future__ import annotations

import asyncio
import select
import socket
import threading
from pathlib import Path
from typing import Any

import msgpack
import pytest

from mesh.cli.demo.nodes import Conversation
from mesh.control import requests, server
from mesh.control.connection import LENGTH, READS, Client, pack
from mesh.control.data_directories import SOCKET
from mesh.control.errors import ConnectionLost, NoNode
from mesh.control.state_requests import Write
from tests.lan.lan import NEVER_S
from tests.mesh.cli.fake import EXTENSIONS, FakeNode, served

# -- a node that goes away ---------------------------------------------------------------------------------------------
from tests.mesh.cli.test_control import ask


class Fickle:
    """A node that treats its first ``fates`` connections so, and answers the others: "reset" closes over unread bytes,
    which resets; "half" does so in the middle of an answer; "gone" has ended before it accepted."""

    def __init__(self, data: Path, *fates: str) -> None:
        self.data, self.fates, self.asked = data, list(fates), 0
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(data / SOCKET))
        self._listener.listen()
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        while True:
            try:
                peer, _ = self._listener.accept()
            except OSError:
                return
            with peer:
                fate = self.fates.pop(0) if self.fates else ""
                if fate == "half":
                    peer.recv(4)
                    peer.sendall(pack({"ok": "x" * 100}, 1000)[:50])
                select.select([peer], [], [])  # there are bytes, and they stay unread
                if fate:
                    continue
                size = LENGTH.unpack(peer.recv(4))[0]
                request = msgpack.unpackb(peer.recv(size))
                self.asked += 1
                peer.sendall(pack({"ok": request["do"]}, 1000))
                peer.recv(1)

    def __enter__(self) -> Fickle:
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self._thread.join(NEVER_S)
        assert not self._thread.is_alive()


def test_a_fickle_node_resets(tmp_path: Path) -> None:
    """What these tests stand on: it is ECONNRESET that the client's socket sees."""
    with Fickle(tmp_path, "reset"), socket.socket(socket.AF_UNIX) as peer:
        peer.connect(str(tmp_path / SOCKET))
        peer.sendall(b"12345678")
        with pytest.raises(ConnectionResetError):
            peer.recv(1)


@pytest.mark.parametrize("fate", ["reset", "half"])
def test_what_only_looks_is_asked_again_after_a_reset(tmp_path: Path, fate: str) -> None:
    with Fickle(tmp_path, fate) as node, Client(tmp_path, timeout=NEVER_S) as client:
        assert client.ask("members") == "members"
        assert node.asked == 1
    with pytest.raises(NoNode):
        Client(tmp_path)


@pytest.mark.parametrize("fate", ["reset", "half"])
def test_what_changes_something_is_never_asked_again(tmp_path: Path, fate: str) -> None:
    with Fickle(tmp_path, fate) as node, Client(tmp_path, timeout=NEVER_S) as client:
        with pytest.raises(ConnectionLost, match="stopped before it answered") as failed:
            client.ask("incr", key="n", amount=1)
        assert failed.value.exit_code == 1 and "may or may not have taken effect" in failed.value.remedy
        assert node.asked == 0 and node.fates == []


def test_after_two_resets_or_with_nobody_to_ask_again_the_error_is_the_first_one(tmp_path: Path) -> None:
    with Fickle(tmp_path, "reset", "reset"), Client(tmp_path, timeout=NEVER_S) as client, pytest.raises(ConnectionLost):
        client.ask("members")
    (tmp_path / SOCKET).unlink()
    with Fickle(tmp_path, "reset") as node, Client(tmp_path, timeout=NEVER_S) as client:
        (tmp_path / SOCKET).unlink()
        with pytest.raises(ConnectionLost):
            client.ask("members")
        assert node.asked == 0


def test_a_node_that_ended_before_it_accepted_went_away(tmp_path: Path) -> None:
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(tmp_path / SOCKET))
    listener.listen()
    with Client(tmp_path, timeout=NEVER_S) as client:
        listener.close()  # what waited in its backlog is reset
        with pytest.raises(ConnectionLost):
            client.ask("status")


def test_what_may_be_asked_twice_changes_nothing() -> None:
    kinds = requests.requests_in((*requests.CORE, *(each.control[0] for each in EXTENSIONS)))
    writes = {name for name, each in kinds.items() if issubclass(each, Write)}
    others = {"leave", "retire", "send", "request", "publish", "redeliver", "cut", "heal", "watch", "subscribe"}
    others |= {"drop-space", "discard-letters", "call", "call-stream", "drain", "blob-put", "blob-get"}
    others |= {"task-submit", "task-wish", "task-answer", "task-resolve", "task-watch", "blob-delete"}
    others |= {"admission", "blob-upload", "blob-list", "task-submit-2", "marked-call", "marked-call-stream"}
    others |= {"trust.cut", "trust.publish", "watch-agents"}
    assert READS | writes | others == set(kinds) and not READS & (writes | others)


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_command_that_goes_away_at_any_moment_is_no_bug(tmp_path: Path, loop: str) -> None:
    """Under uvloop a write to a connection that is gone is a RuntimeError: it surfaced, and "Bug" was told."""
    run = asyncio.run if loop == "asyncio" else pytest.importorskip("uvloop").run
    surfaced: list[Any] = []

    async def story() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: surfaced.append(context))
        async with served(tmp_path, SlowNode()):
            for turns in range(40):
                _, writer = await asyncio.open_unix_connection(str(tmp_path / SOCKET))
                if turns % 2:
                    writer.write(pack({"do": "request", "to": "bob", "name": "x", "body": bytes(1 << 20)}, 2 << 20))
                writer.write(pack({"do": "subscribe", "pattern": "**"}, 1000))
                for _ in range(turns // 2):
                    await asyncio.sleep(0)
                writer.transport.abort()
                await asyncio.sleep(0.005)
            assert await ask(tmp_path, "digest") == "d1"

    run(story())
    assert surfaced == []


class SlowNode(FakeNode):
    """Its answers are large, and take a turn of the loop or two."""

    async def request(
        self, to: Any, name: str, body: Any, timeout: float, priority: str = "normal", key: str = ""
    ) -> Any:
        await asyncio.sleep(0.001)
        return body


async def test_who_goes_away_while_it_waits_calls_its_question_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ctrl-C on a ``gossamer request`` left its handler at work elsewhere, for a day if it was asked so."""
    monkeypatch.setattr(server, "DISCONNECT_POLL_S", 0.001)
    asked, called_off = asyncio.Event(), asyncio.Event()

    class Asked(FakeNode):
        async def request(self, *_: Any, **__: Any) -> Any:
            asked.set()
            try:
                await asyncio.Event().wait()
            finally:
                called_off.set()

    async with served(tmp_path, Asked()), asyncio.timeout(NEVER_S):
        _, writer = await asyncio.open_unix_connection(str(tmp_path / SOCKET))
        writer.write(pack({"do": "request", "to": "bob", "name": "x", "body": 1, "timeout": 86_400.0}, 1000))
        await asked.wait()
        writer.close()
        await called_off.wait()


async def test_a_question_that_was_called_off_leaves_no_answer_for_the_next(tmp_path: Path) -> None:
    async with served(tmp_path, SlowNode()):
        talk = Conversation(*await asyncio.open_unix_connection(str(tmp_path / SOCKET)))
        asking = asyncio.ensure_future(talk.ask("request", to="bob", name="x", body="mine"))
        waiting = asyncio.ensure_future(talk.ask("digest"))
        await asyncio.sleep(0)
        asking.cancel()
        with pytest.raises(ConnectionLost):
            await waiting
        assert talk.is_closed
