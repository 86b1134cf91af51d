"""The control socket against a fake node: every request, every way to misuse it."""

from __future__ import annotations

import asyncio
import errno
import shutil
import socket
import stat
import tempfile
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from gossamer.mesh.base.version import own_version
from gossamer.mesh.cli.output.member_names import MemberNames
from gossamer.mesh.control.errors import ControlError, NoNode, Refused, UnknownRequest
from gossamer.mesh.control.machine.async_client import AsyncClient
from gossamer.mesh.control.machine.connection import Client
from gossamer.mesh.control.machine.data_directories import SOCKET, socket_of
from gossamer.mesh.control.machine.socket_session import HELLO, LENGTH, REQUEST_BYTES_MAX, frame
from gossamer.mesh.control.server import dispatch
from gossamer.mesh.control.server.socket_server import ENVELOPE_BYTES
from gossamer.mesh.control.session import Kind, pack, unpack
from gossamer.transport.identity import NodeId, Origin
from tests.lan.lan import NEVER_S
from tests.mesh.cli.fake_node import EXTENSIONS, ME, OTHER, FakeNode, eventually, served


async def ask(data: Path, do: str, **fields: Any) -> Any:
    """What a command does, off the loop that serves it."""

    def work() -> Any:
        with Client(data, timeout=NEVER_S) as client:
            return client.ask(do, **fields)

    return await asyncio.to_thread(work)


@pytest.mark.posix
async def test_the_socket_is_the_owners_alone_and_goes_with_the_node(tmp_path: Path) -> None:
    async with served(tmp_path):
        mode = (tmp_path / SOCKET).stat().st_mode
        assert stat.S_ISSOCK(mode)
        assert stat.S_IMODE(mode) == 0o600
    assert not (tmp_path / SOCKET).exists()
    with pytest.raises(NoNode) as failed:
        Client(tmp_path)
    assert failed.value.exit_code == 3


@pytest.mark.parametrize("is_tidied", [False, True])
@pytest.mark.posix
async def test_a_path_too_long_for_a_socket_works_all_the_same(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_tidied: bool
) -> None:
    deep = tmp_path / ("d" * 120)
    deep.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(deep))  # as TMPDIR may say
    async with served(deep):
        assert (await ask(deep, "status"))["id"] == str(ME)
        elsewhere = (deep / SOCKET).readlink()
        if is_tidied:  # as systems do with /tmp; the node could not end in good order then
            shutil.rmtree(elsewhere.parent)
    assert not elsewhere.parent.exists()
    assert not (deep / SOCKET).is_symlink()


@pytest.mark.parametrize("has_links", [True, False])
@pytest.mark.posix
async def test_a_shared_folder_that_holds_no_sockets_is_a_data_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_links: bool
) -> None:
    """SMB, and some that virtual machines share. Some hold no links either."""
    bind = socket.socket.bind

    def refuse(self: socket.socket, path: str) -> None:
        if Path(path).is_relative_to(tmp_path):
            raise OSError(errno.EOPNOTSUPP, "Operation not supported")
        bind(self, path)

    def no_link(*_: object) -> None:
        raise OSError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(socket.socket, "bind", refuse)
    if not has_links:
        monkeypatch.setattr(Path, "symlink_to", no_link)
    async with served(tmp_path):
        assert (await ask(tmp_path, "status"))["id"] == str(ME)
        elsewhere = socket_of(tmp_path)
        assert stat.S_IMODE(elsewhere.stat().st_mode) == 0o600
    assert not elsewhere.parent.exists()
    assert not (tmp_path / SOCKET).exists()


@pytest.mark.posix
async def test_a_socket_left_over_from_a_crash_is_replaced(tmp_path: Path) -> None:
    left = socket.socket(socket.AF_UNIX)
    left.bind(str(tmp_path / SOCKET))
    left.close()
    async with served(tmp_path):
        assert (await ask(tmp_path, "status"))["name"] == "ann"


async def test_writes_are_flushed_before_they_are_answered(tmp_path: Path) -> None:
    async with served(tmp_path) as node:
        await ask(tmp_path, "put", key="k", value={"a": b"\x00", "b": [1, None, 2.5]})
        assert node.space("main").flushed == 1
        assert await ask(tmp_path, "get", key="k") == {"a": b"\x00", "b": [1, None, 2.5]}
        assert await ask(tmp_path, "incr", key="n", amount=5) == 5
        assert await ask(tmp_path, "incr", key="n", amount=-7) == -2
        await ask(tmp_path, "add", key="s", value="x")
        await ask(tmp_path, "add", key="s", value="y")
        await ask(tmp_path, "remove", key="s", value="x")
        dump = await ask(tmp_path, "dump")
        assert dump == {"space": "main", "clock": {"a": 1}, "digest": "d1", "value": node.space("main").value}
        await ask(tmp_path, "delete", key="s")
        assert "s" not in (await ask(tmp_path, "dump"))["value"]
        assert node.space("main").flushed == 7


async def test_confirmation_is_asked_for_and_its_failure_told(tmp_path: Path) -> None:
    async with served(tmp_path) as node:
        await ask(tmp_path, "incr", key="n", amount=1, confirm="quorum", timeout=1.0)
        with pytest.raises(Refused, match="held by 1 of 3"):
            await ask(tmp_path, "incr", key="n", amount=1, confirm="all", timeout=1.0)
        assert node.space("main").confirmed == ["quorum", "all"]


async def test_what_is_not_there_and_what_is_of_another_type_is_refused(tmp_path: Path) -> None:
    async with served(tmp_path):
        with pytest.raises(Refused, match="key 'k'"):
            await ask(tmp_path, "get", key="k")
        await ask(tmp_path, "put", key="k", value=1)
        with pytest.raises(Refused, match=r"\bk .*register.*counter") as failed:
            await ask(tmp_path, "incr", key="k", amount=1)
        assert failed.value.kind == "TypeError"


async def test_a_subscription_tells_what_did_not_arrive(tmp_path: Path) -> None:
    async with served(tmp_path) as node:
        node.sent = [("orders.eu", [1]), ("orders.us", 2)]

        def subscribe() -> list[Any]:
            with Client(tmp_path, timeout=NEVER_S) as client:
                return list(client.stream("subscribe", pattern="orders.*"))

        sender = str(OTHER)
        assert await asyncio.to_thread(subscribe) == [
            {"topic": "orders.eu", "body": [1], "sender": sender, "id": "x/0"},
            {"dropped": 2},
            {"topic": "orders.us", "body": 2, "sender": sender, "id": "x/1"},
        ]


async def test_a_watch_begins_before_it_is_answered_and_ends_with_its_client(tmp_path: Path) -> None:
    async with served(tmp_path) as node:

        def watch() -> list[Any]:
            with Client(tmp_path, timeout=NEVER_S) as client, Client(tmp_path, timeout=NEVER_S) as writer:
                events = client.stream("watch", key="k")
                writer.ask("put", key="other", value=0)
                writer.ask("put", key="k", value=1)
                writer.ask("put", key="k", value=2)
                return [next(events), next(events)]

        seen = await asyncio.to_thread(watch)
        assert [(each["key"], each["value"], each["local"]) for each in seen] == [("k", 1, True), ("k", 2, True)]
        await eventually(lambda: not node.space("main").watchers)


async def test_who_wrote_is_told_by_name_until_the_node_ends(tmp_path: Path) -> None:
    nobody = NodeId(bytes(32))
    async with served(tmp_path):

        def names() -> list[str]:
            with Client(tmp_path, timeout=NEVER_S) as client:
                client.stream("watch")
                known = MemberNames(client)
                return [known.of(str(each)) for each in (ME, Origin.of(ME, bytes(range(200, 208))), nobody)]

        assert await asyncio.to_thread(names) == ["ann", "ann", "aaaaaaaa"]
        client = Client(tmp_path, timeout=NEVER_S)
        events = await asyncio.to_thread(client.stream, "watch")
    with client, pytest.raises(ControlError, match="was stopped"):
        await asyncio.to_thread(next, events)


async def test_chaos_is_only_for_nodes_started_for_it(tmp_path: Path) -> None:
    async with served(tmp_path / "tame") as node:
        with pytest.raises(Refused, match="--chaos"):
            await ask(tmp_path / "tame", "cut", nodes=[str(OTHER)])
        assert node.cut is None
    async with served(tmp_path / "wild", chaos=True) as node:
        await ask(tmp_path / "wild", "cut", nodes=[str(OTHER)])
        assert node.cut == [OTHER]
        await ask(tmp_path / "wild", "heal")
        assert node.cut is None


async def test_messages_go_to_names_and_to_ids(tmp_path: Path) -> None:
    async with served(tmp_path) as node:
        await ask(tmp_path, "send", to="bob", body=[1])
        await ask(tmp_path, "send", to=str(OTHER), body=None)
        assert node.sent == [("bob", [1]), (OTHER, None)]
        assert await ask(tmp_path, "request", to="bob", name="sum", body=[1, 2]) == ["bob", "sum", [1, 2]]


async def test_leave_is_answered_then_the_socket_goes(tmp_path: Path) -> None:
    async with served(tmp_path):

        def leave() -> None:
            with Client(tmp_path, timeout=NEVER_S) as client:
                client.leave()

        await asyncio.to_thread(leave)
        assert not (tmp_path / SOCKET).exists()


async def test_a_bug_is_told_to_the_client_and_not_swallowed(tmp_path: Path, caplog) -> None:
    bug = RuntimeError("secret detail")
    async with served(tmp_path, FakeNode(bug=bug)):
        with pytest.raises(Refused, match="node failed") as failed:
            await ask(tmp_path, "members")
        assert "secret detail" not in str(failed.value)
    assert [record.exc_info[1] for record in caplog.records] == [bug]


@pytest.mark.parametrize(
    "fields",
    [
        {}, {"do": "get"}, {"do": "get", "key": "k" * 513},
        {"do": "get", "key": 3},
        {"do": "incr", "key": "k", "amount": 1 << 63}, {"do": "put", "key": "k", "value": 1, "confirm": "some"}, [], 3,
        {"do": "put", "key": "k", "value": 1, "timeout": -1.0}, {"do": "cut", "nodes": ["x"] * 1025},
    ],
)  # fmt: skip
@pytest.mark.posix
async def test_requests_out_of_bounds_are_refused_and_the_conversation_goes_on(tmp_path: Path, fields: Any) -> None:
    async with served(tmp_path):
        reader, writer = await asyncio.open_unix_connection(tmp_path / SOCKET)
        answers = []
        for message in (HELLO, *(pack((1, Kind.REQUEST, pack(request))) for request in (fields, {"do": "digest"}))):
            writer.write(frame(message))
            answers.append(unpack(await reader.readexactly(LENGTH.unpack(await reader.readexactly(4))[0])))
        _, (_, kind, error), digest = answers
        assert kind == Kind.ERROR and Refused.of(error).text.startswith("the request is not valid: ")
        assert digest == [1, Kind.END, "d1"]
        writer.close()


async def test_a_request_that_the_node_does_not_know_names_both_versions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dispatch, "own_version", lambda: "7")
    async with served(tmp_path):
        for asking in (ask(tmp_path, "later"), anext(AsyncClient(tmp_path).stream("later"))):
            with pytest.raises(UnknownRequest, match=r"\(gossamer 7\).*'later'") as refused:
                await asking
            assert f"restart the node with this gossamer ({own_version()})" in refused.value.remedy
        with pytest.raises(Refused, match=r"confirm.*quorum.*'some'") as invalid:
            await ask(tmp_path, "put", key="k", value=1, confirm="some")
        assert not isinstance(invalid.value, UnknownRequest)


@pytest.mark.posix
async def test_a_giant_is_refused_before_it_is_read(tmp_path: Path) -> None:
    async with served(tmp_path):
        reader, writer = await asyncio.open_unix_connection(tmp_path / SOCKET)
        writer.write(LENGTH.pack(REQUEST_BYTES_MAX + ENVELOPE_BYTES + 1))
        answer = unpack((await reader.read())[4:])
        assert answer["error"] == "TooLarge"
        writer.close()


@pytest.mark.posix
async def test_beyond_the_bound_a_client_is_told_to_come_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.control.server.socket_server.CLIENTS_MAX", 2)
    async with served(tmp_path):
        held = [await asyncio.open_unix_connection(tmp_path / SOCKET) for _ in range(2)]
        with pytest.raises(Refused, match="already running"):
            await ask(tmp_path, "digest")
        for _, writer in held:
            writer.close()
        async with asyncio.timeout(NEVER_S):
            while True:
                try:
                    assert await ask(tmp_path, "digest") == "d1"
                    break
                except Refused:
                    await asyncio.sleep(0.005)


@pytest.mark.posix
async def test_a_giant_that_is_still_being_sent_hears_why(tmp_path: Path) -> None:
    """The node answers before it reads, and closes: what it said came through all the same."""
    async with served(tmp_path):

        def send() -> bytes:
            with socket.socket(socket.AF_UNIX) as giant:
                giant.settimeout(NEVER_S)
                giant.connect(str(tmp_path / SOCKET))
                giant.sendall(LENGTH.pack(REQUEST_BYTES_MAX + ENVELOPE_BYTES + 1) + bytes(REQUEST_BYTES_MAX))
                return giant.recv(1 << 16)

        assert unpack((await asyncio.to_thread(send))[4:])["error"] == "TooLarge"


@settings(max_examples=50, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(raw=st.binary(max_size=64))
def test_any_bytes_are_a_request_or_one_typed_error(raw: bytes) -> None:
    try:
        dispatch.decode(raw, sum((each.control for each in EXTENSIONS), ()))
    except ValueError:
        return


async def test_what_is_no_messagepack_is_refused_before_it_is_sent(tmp_path: Path) -> None:
    with pytest.raises(ControlError, match="cannot be sent"):
        await AsyncClient(tmp_path).ask("put", value=1 << 70)
    with pytest.raises(ControlError, match="too large"):
        await AsyncClient(tmp_path).ask("put", value="x" * REQUEST_BYTES_MAX)


async def test_a_request_that_is_cancelled_in_the_node_leaves_no_command_waiting(tmp_path: Path) -> None:
    async with served(tmp_path, FakeNode(bug=asyncio.CancelledError())), asyncio.timeout(NEVER_S):
        with pytest.raises(ControlError, match="stopped before"):
            await AsyncClient(tmp_path).ask("members")
