"""``gossamer pair`` and ``up --pair`` on loopback, and what a data directory remembers."""

from __future__ import annotations

import asyncio
import json
import os
import stat
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from gossamer import Node
from gossamer.mesh.cli.process.joiner import Joiner
from gossamer.mesh.cli.process.up import read_secret
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.control.machine.connection import Client
from gossamer.mesh.control.requests.pairing_requests import EXCHANGES_MAX, Pair
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.core.node import system_env
from gossamer.transport.base import SECOND, Conduit
from gossamer.transport.handshake import KNOCK
from gossamer.transport.identity import Identity
from tests.lan.lan import NEVER_S, eventually
from tests.mesh.cli.test_up import ROOT, gossamer, process, refused, up

SECRET = "the secret of a shop"
LOCAL = ("--listen", "127.0.0.1:0")


def machine(folder: Path) -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(folder)}


@pytest.fixture
def desktop(tmp_path: Path) -> dict[str, str]:
    return machine(tmp_path / "desktop")


@pytest.fixture
def laptop(tmp_path: Path) -> dict[str, str]:
    return machine(tmp_path / "laptop")


@pytest.fixture
def secret_file(tmp_path: Path) -> Path:
    (tmp_path / "mesh.secret").write_text(SECRET)
    return tmp_path / "mesh.secret"


@contextmanager
def pairing(home: dict[str, str], *arguments: str) -> Iterator[tuple[subprocess.Popen[str], list[str]]]:
    """A waiting ``gossamer pair``, and the options of ``up`` that it prints."""
    command = [sys.executable, "-m", "gossamer", "pair", *arguments]
    with subprocess.Popen(command, env=home, text=True, stdout=subprocess.PIPE) as waiting:
        try:
            assert waiting.stdout is not None
            yield waiting, waiting.stdout.readline().partition("gossamer up")[2].split()
        finally:
            waiting.kill()


def alive(home: dict[str, str]) -> set[str]:
    return {row["name"] for row in json.loads(gossamer(home, "members", "--json").stdout) if row["state"] == "alive"}


def member(secret: str | None = SECRET, **arguments: Any) -> Node:
    return Node(secret=secret, listen="127.0.0.1:0", discovery=False, **arguments)


async def outcome(code: str, *addresses: str) -> str:
    """The grant, or the error."""
    env = system_env()
    try:
        return (await Joiner(env, code, lambda offer: (Identity(bytes(32)), "laptop")).pair(addresses)).grant
    except ControlError as failed:
        return f"{failed.text}; {failed.remedy}"
    finally:
        await env.close()


def other_than(code: str) -> str:
    return f"{(int(code) + 1) % 10**8:08}"


async def test_each_refusal_has_its_cause() -> None:
    async with member() as node:
        (address,) = node.addresses
        assert "no code" in await outcome("00000000", address)

        events = Pair().items(node)
        code = (await anext(events))["code"]
        with pytest.raises(NotSo, match="already shows"):
            await anext(Pair().items(node))
        await events.aclose()
        assert "was withdrawn" in await outcome(code, address)

        events = Pair().items(node)
        code = (await anext(events))["code"]
        for remedy in ("tries left: 2", "tries left: 1", "its last try"):
            # Two addresses of one member cost one try.
            refusal = await outcome(other_than(code), address, address.replace("127.0.0.1", "localhost"))
            assert "is wrong" in refusal and remedy in refusal
        assert [event["cause"] async for event in events] == [*["wrong-code"] * 3, "no-tries"]
        assert "failed tries" in await outcome(code, address)

        events = Pair().items(node)
        code = (await anext(events))["code"]
        assert await outcome(code, address) == SECRET
        assert [(event["event"], event["name"]) async for event in events] == [("paired", "laptop")]
        assert "already used" in await outcome(code, address)
    assert "cannot be reached" in await outcome(code, address)


async def test_a_new_node_tries_its_code_with_three_members_at_most() -> None:
    async with member() as a, member() as b, member() as c, member() as d:
        nodes = (a, b, c, d)
        streams = [Pair().items(node) for node in nodes]
        codes = [(await anext(events))["code"] for events in streams]
        wrong = next(code for number in range(5) if (code := f"{number:08}") not in codes)
        assert "is wrong" in await outcome(wrong, *(node.addresses[0] for node in nodes))
        first_events = []
        for node, code, events in zip(nodes, codes, streams, strict=True):
            assert await outcome(code, *node.addresses) == SECRET
            first_events.append([event["event"] async for event in events][0])  # noqa: RUF015 - read to its end
        assert sorted(first_events) == ["failed", "failed", "failed", "paired"]


async def test_connections_that_only_knock_neither_use_a_try_nor_block_the_code() -> None:
    async with member() as node:
        events = Pair().items(node)
        code = (await anext(events))["code"]
        env = system_env()
        answers: asyncio.Queue[bytes] = asyncio.Queue()

        def knock(conduit: Conduit) -> None:
            conduit.on_message = answers.put_nowait
            conduit.send(KNOCK)

        for _ in range(EXCHANGES_MAX):
            env.transport.dial(node.addresses[0], knock, int(NEVER_S * SECOND))
            await answers.get()
        assert await outcome(code, *node.addresses) == SECRET
        assert b"busy" in await answers.get()
        await env.close()
        assert [event["event"] async for event in events] == ["paired"]


@pytest.mark.parametrize(("is_open", "remedy"), [(True, "gossamer up --open"), (False, "--secret-file FILE")])
async def test_a_mesh_without_secret_or_invitations_has_no_code(is_open: bool, remedy: str) -> None:
    async with member(None, open=is_open) as node:
        with pytest.raises(NotSo, match=remedy):
            await anext(Pair().items(node))


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (("up", "--pair", "1234"), "8 digits"),
        (("up", "--pair", "12345678", "--open"), "cannot be combined"),
        (("run", "crew.toml", "--pair", "12345678"), "one start of one node"),
        (("pair", "hall"), "needs --key"),
        (("pair", "--role", "reader"), "gossamer pair NAME"),
    ],
)
def test_wrong_usage_is_refused_at_once(laptop: dict[str, str], arguments: tuple[str, ...], error: str) -> None:
    done = gossamer(laptop, *arguments)
    assert done.returncode == 2 and error in done.stderr


@pytest.mark.slow
def test_a_paired_secret_stays_private_and_out_of_backups(
    desktop: dict[str, str], laptop: dict[str, str], secret_file: Path, tmp_path: Path
) -> None:
    with up(desktop, "desktop", "--mesh", "shop", "--secret-file", str(secret_file), *LOCAL):
        with pairing(desktop) as (_, options):
            assert "mesh 'shop'" in refused(laptop, "--mesh", "default", *options, *LOCAL)
            with up(laptop, "laptop", *options, *LOCAL) as (_, paired):
                kept = Path(paired["data"], "paired.secret")
                assert read_secret(kept) == SECRET
                assert sys.platform == "win32" or stat.S_IMODE(kept.stat().st_mode) == 0o600
                assert gossamer(laptop, "backup", str(tmp_path / "laptop.backup")).returncode == 0
                with up(laptop, "--mesh", "shop") as (second, _):
                    assert second.stderr is not None and "--paired" in second.stderr.readline()
            assert "starts without --pair" in refused(laptop, *options, *LOCAL)
        with up(laptop, *LOCAL) as (_, again):
            assert (again["id"], again["name"]) == (paired["id"], "laptop")
            eventually(lambda: alive(laptop) == {"desktop", "laptop"}, within_s=10)

        new = machine(tmp_path / "new")
        restored = gossamer(new, "restore", str(tmp_path / "laptop.backup"), "--data", str(tmp_path / "restored"))
        assert restored.returncode == 0
        assert not [path for path in (tmp_path / "restored").iterdir() if SECRET.encode() in path.read_bytes()]
        restore = ("--mesh", "shop", "--restore", str(tmp_path / "laptop.backup"))
        with pairing(desktop) as (_, options), up(new, *restore, *options, *LOCAL) as (_, ready):
            assert ready["id"] == paired["id"]
            eventually(lambda: "desktop" in alive(new), within_s=10)


@pytest.mark.slow
def test_pairing_hands_over_an_invitation(desktop: dict[str, str], laptop: dict[str, str], tmp_path: Path) -> None:
    key = ("--key", str(tmp_path / "admin.key"))
    assert gossamer(desktop, "admin", "create", *key, "--mesh", "shop").returncode == 0
    invite = gossamer(desktop, "invite", "office", *key, "--role", "admin").stdout.strip()
    with up(desktop, "--invite", invite, *LOCAL):
        assert "gossamer pair NAME --key FILE" in gossamer(desktop, "pair").stderr
        with pairing(desktop, "hall", *key, "--role", "reader") as (waiting, options):
            with up(laptop, *options, *LOCAL) as (_, paired):
                assert waiting.wait(NEVER_S) == 0
            assert not [path for path in Path(paired["data"]).rglob("*.*") if b"gossamer-invite" in path.read_bytes()]
        with up(laptop, *LOCAL) as (_, again):
            assert again["id"] == paired["id"]
            eventually(lambda: alive(laptop) == {"office", "hall"}, within_s=10)
            rows = json.loads(gossamer(desktop, "members", "--json").stdout)
            assert {row["name"]: row["role"] for row in rows} == {"office": "admin", "hall": "reader"}


def admits(ready: dict[str, Any], secret: str | None) -> bool:
    async def ask() -> bool:
        async with Node(secret=secret, bootstrap=ready["addresses"], listen="127.0.0.1:0", discovery=False) as node:
            await node.wait_for_members(2, NEVER_S)
        return True

    return asyncio.run(ask())


@pytest.mark.slow
def test_a_directory_remembers_its_secret_file_until_another_option_is_given(
    desktop: dict[str, str], secret_file: Path
) -> None:
    with up(desktop, "--secret-file", str(secret_file), *LOCAL) as (_, first):
        pass
    assert json.loads(process(desktop, "up", "--check", "--json").stdout)["secret_file"] == str(secret_file)
    with up(desktop, *LOCAL) as (_, ready):
        assert admits(ready, SECRET)
        with Client(Path(ready["data"])) as client:  # what a gateway or bridge beside it starts with
            assert client.ask("invite")["secret_file"] == str(secret_file)
    assert not [path for path in Path(first["data"]).rglob("*.*") if SECRET.encode() in path.read_bytes()]
    secret_file.unlink()
    printed = refused(desktop, *LOCAL)
    assert str(secret_file) in printed and ">" not in printed
    with up(desktop, "--open", *LOCAL):
        pass
    with up(desktop) as (node, ready):
        assert admits(ready, None)
        assert node.stderr is not None and ">" not in node.stderr.readline()


@pytest.mark.slow
def test_a_plain_start_stays_a_laptop_on_its_machine(laptop: dict[str, str], secret_file: Path) -> None:
    def role(*arguments: str) -> tuple[bool, str | None]:
        shown = json.loads(process(laptop, "up", "--check", "--json", *arguments).stdout)
        return shown["no_keeper"], shown["machine"]

    with up(laptop, "--secret-file", str(secret_file), "--no-keeper", "--machine", "bag", *LOCAL):
        pass
    with up(laptop, *LOCAL):
        pass
    assert role() == (True, "bag")
    assert role("--set", "keeper=true") == (False, "bag")
    assert role("--secret-file", str(secret_file)) == (False, None)


def test_no_advice_overwrites_a_secret_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "short").write_text("short")
    read_secret(tmp_path / "short")
    warning = capsys.readouterr().err
    assert "guessed" in warning and ">" not in warning
    with pytest.raises(ControlError) as unreadable:
        read_secret(tmp_path)
    assert ">" not in unreadable.value.remedy
