"""Commands from the outside: what is printed where, and which exit code."""

from __future__ import annotations

import asyncio
import json
import os
import re
import runpy
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner

from gossamer import Member
from gossamer.mesh.cli.__main__ import run
from tests import inside
from tests.lan.lan import NEVER_S
from tests.mesh.cli.fake_node import ME, FakeNode, served

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FakeNode]:
    """The only running node of this user."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    async with served(tmp_path / "gossamer" / "default" / "ann") as node:
        yield node


async def gossamer(*arguments: str) -> int:
    return await asyncio.to_thread(run, list(arguments))


async def test_state_from_the_shell(node: FakeNode, capsys: pytest.CaptureFixture[str]) -> None:
    for command, printed in (
        ("incr hits 3", "3\n"), ("incr hits -5", "-2\n"), ("decr hits -4", "2\n"), ("decr hits", "1\n"),
        ("put title hello", ""), ("get title", "hello\n"), ("put temperature -1.5", ""), ("get temperature", "-1.5\n"),
        ("add tags a", ""), ("add tags 1", ""), ("get tags", '["a", 1]\n'), ("remove tags a", ""),
        ("get tags", "[1]\n"),
        ("digest", "d1\n"), ("get hits --json", "1\n"), ("get title --json", '"hello"\n'), ("delete title", ""),
        ("put --space other k 1", ""), ("get k --space other", "1\n"),
    ):  # fmt: skip
        assert await gossamer(*command.split()) == 0, command
        assert capsys.readouterr() == (printed, ""), command
    assert await gossamer("put", "blob", '{"$bytes": "AAE="}') == 0
    assert node.space("main").value["blob"] == b"\x00\x01"
    assert await gossamer("get", "blob") == 0
    assert capsys.readouterr().out == '{"$bytes": "AAE="}\n'
    assert await gossamer("dump", "--json") == 0
    dump = json.loads(capsys.readouterr().out)
    assert set(dump) == {"space", "clock", "digest", "value"}
    assert await gossamer("put", "k", "1", "--json", "--confirm", "quorum") == 0
    assert json.loads(capsys.readouterr().out) == {"key": "k", "value": 1, "durable": True, "confirmed": "quorum"}


@pytest.mark.posix
async def test_a_text_is_edited_in_an_editor(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    page = node.space("main").text("page")
    page.append("the quick fox\njumps\n")
    monkeypatch.setenv("EDITOR", "sed -i s/quick/slow/")
    assert await gossamer("edit", "page") == 0
    assert capsys.readouterr() == ("", "")
    assert str(page) == "the slow fox\njumps\n"
    assert node.space("main").flushed
    clock = inside.doc(page).clock
    monkeypatch.setenv("EDITOR", "true")  # nothing changed, nothing sent
    assert await gossamer("edit", "page") == 0
    assert inside.doc(page).clock == clock

    def meanwhile(filename: str) -> None:
        page.insert(0, "Once, ")
        Path(filename).write_bytes(Path(filename).read_bytes().replace(b"jumps", b"jumped"))

    monkeypatch.setattr("click.edit", meanwhile)
    assert await gossamer("edit", "page") == 0
    assert str(page) == "Once, the slow fox\njumped\n"
    assert await gossamer("put", "title", "x") == 0
    assert await gossamer("edit", "title") == 1
    assert "title" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("script", "said", "kept"),
    [
        ("echo more >> $1; exit 3", "the editor failed", True),
        ("echo more >> $1; kill -9 $$", "the editor failed", True),
        ("exit 3", "the editor failed", False), ("rm $1", "deleted the file", False),
        ("printf '\\377\\376x' > $1", "not UTF-8 text", True),
        ("head -c 3000000 /dev/zero | tr '\\0' x > $1", "at most 1048576 bytes", True),
    ],
)  # fmt: skip
@pytest.mark.posix
async def test_found_what_an_editor_leaves_is_never_lost(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path,
    script: str, said: str, kept: bool,
) -> None:  # fmt: skip
    """By hand: garbage and a file that was gone ended in a traceback, and a text that could not be sent was lost."""
    page = node.space("main").text("page")
    page.append("one\r\ntwo\r\n")
    editor = tmp_path / "editor"
    editor.write_text(f"#!/bin/sh\n{script}\n")
    editor.chmod(0o755)
    monkeypatch.setenv("EDITOR", str(editor))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)
    assert await gossamer("edit", "page") == 1
    err = capsys.readouterr().err
    assert said in err and len(err.splitlines()) == 1
    assert str(page) == "one\r\ntwo\r\n"
    files = list(tmp_path.glob("gossamer-*/*"))  # noqa: ASYNC240
    assert bool(files) == kept and all(str(each) in err for each in files)


@pytest.mark.posix
async def test_line_ends_of_a_text_are_not_the_editors(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Found by hand: whoever opened a text with CRLF changed all of its lines."""
    page = node.space("main").text("page")
    page.append("one\r\ntwo\r\nthree")
    monkeypatch.setenv("EDITOR", "sed -i s/two/2/")
    assert await gossamer("edit", "page") == 0
    assert str(page) == "one\r\n2\r\nthree"


async def test_members_as_a_table_and_as_json(node: FakeNode, capsys: pytest.CaptureFixture[str]) -> None:
    assert await gossamer("members") == 0
    table = capsys.readouterr().out
    assert "\x1b" not in table
    assert "bob \\x1b[31m" in table
    assert await gossamer("members", "--json") == 0
    rows = json.loads(capsys.readouterr().out)
    assert "last seen 1 min ago" in table
    assert [set(row) for row in rows] == [{"id", "name", "state", "addresses", "incarnation", "rtt_ms"}] * 2
    assert rows[0]["id"] == str(ME)
    assert await gossamer("members", "--json", "--health") == 0
    health = {"behind", "disk", "keeper", "last_seen_s", "release", "retired"}
    health |= {"allows_exec", "cores", "load", "free_bytes"}
    assert set(json.loads(capsys.readouterr().out)[0]) == set(rows[0]) | health


@pytest.mark.parametrize(
    ("command", "code", "words"),
    [
        ("get nothing", 1, "has no key 'nothing'"), ("frob", 2, "No such command 'frob'"),
        ("incr hits --jsno", 2, "--json"), ("incr hits many", 2, "not a valid integer"), ("incr", 2, "KEY"),
        ("put k v --confirm some", 2, "quorum"), ("up --open --secret-file f", 2, "cannot be combined"),
        ("cut", 2, "No such command"), ("set k v", 2, "'gossamer put'"), ("up --port 80", 2, "'--listen HOST:PORT'"),
        ("get k --data /nowhere", 3, "gossamer up"), ("get k --mesh other", 3, "gossamer up"),
        ('put k {"$bytes":"?"}', 2, "base64"), (f"put k {1 << 70}", 1, "64 bits"), (f"get {'k' * 600}", 1, "length"),
    ],
)  # fmt: skip
async def test_errors_are_one_line_with_a_remedy(
    node: FakeNode, capsys: pytest.CaptureFixture[str], command: str, code: int, words: str
) -> None:
    assert await gossamer(*command.split(" ")) == code
    out, err = capsys.readouterr()
    assert out == ""
    assert len(err.splitlines()) == 1
    assert err.startswith("gossamer: ")
    assert words in err


async def test_a_message_may_be_waited_for(node: FakeNode, capsys: pytest.CaptureFixture[str]) -> None:
    assert await gossamer("send", "bob", "1", "--ack") == 0
    assert capsys.readouterr().out == "handled\n" and node.sent == [("bob", 1)]
    assert await gossamer("send", "bob", "fail", "--ack", "--ttl", "5") == 1
    assert "not today" in capsys.readouterr().err
    assert await gossamer("send", "bob", "1", "--ack", "--durable") == 2


async def test_what_a_program_would_call_is_told_as_what_a_user_types(
    node: FakeNode, capsys: pytest.CaptureFixture[str]
) -> None:
    assert await gossamer("retire", "nobody") == 1
    assert "gossamer members" in capsys.readouterr().err


async def test_no_line_of_help_is_cut_off(capsys: pytest.CaptureFixture[str]) -> None:
    assert await gossamer("--help") == 0
    _usage, *lines = capsys.readouterr().out.splitlines()
    assert [line for line in lines if line.endswith(("...", "…"))] == []


async def test_two_nodes_are_listed_not_guessed(
    node: FakeNode, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    other = tmp_path / "gossamer" / "default" / "bob"
    async with served(other, FakeNode(name="bob")):
        assert await gossamer("digest") == 3
        refusal = capsys.readouterr().err
        assert "ann, bob" in refusal and "--data ann" in refusal
        assert await gossamer("digest", "--data", "bob") == 0
        assert await gossamer("digest", "--data", "carl") == 3
        assert await gossamer("digest", "--data", str(other)) == 0
    assert await gossamer("digest") == 0


async def test_status_doctor_messages(node: FakeNode, capsys: pytest.CaptureFixture[str]) -> None:
    assert await gossamer("status", "--json") == 0
    status = json.loads(capsys.readouterr().out)
    assert (status["name"], status["mesh"], status["members"]["down"]) == ("ann", "default", 1)
    assert await gossamer("doctor") == 1
    said = capsys.readouterr().out
    assert "bob \\x1b[31m is down" in said and "\x1b" not in said
    assert await gossamer("send", "bob", "[1]") == 0
    assert node.sent == [("bob", [1])]
    capsys.readouterr()
    assert await gossamer("request", "bob", "sum", "[1, 2]") == 0
    assert capsys.readouterr().out == '["bob", "sum", [1, 2]]\n'
    assert await gossamer("leave") == 0
    assert await gossamer("status") == 3


async def test_what_is_worth_a_note_is_not_wrong(node: FakeNode, capsys: pytest.CaptureFixture[str]) -> None:
    """An interface that just came up cannot be sent on for a second: with others found, ``doctor`` is content."""
    carl = Member(id="carl-id", name="carl", state="alive", addresses=(), incarnation=1, rtt_ms=1.0)
    scout = {**node.explain()[0], "errors": {"fe80::1 (eth0)": "Cannot assign requested address"}}
    node.members = lambda: [carl]  # type: ignore[method-assign]
    node.explain = lambda: [scout]  # type: ignore[method-assign]
    assert await gossamer("doctor") == 0
    assert "note  multicast cannot be sent" in capsys.readouterr().out
    assert await gossamer("doctor", "--json") == 0
    assert json.loads(capsys.readouterr().out)["well"] is True


async def test_the_first_node_of_a_mesh_is_not_told_that_it_is_ill(
    node: FakeNode, capsys: pytest.CaptureFixture[str]
) -> None:
    """Programs hear what they always did: they may wait for the others with it."""
    myself, _ = node.members()
    node.members = lambda: [myself]  # type: ignore[method-assign]
    assert await gossamer("doctor") == 1
    first, *_, cause, _ = capsys.readouterr().out.splitlines()
    assert first.startswith("note ") and "first node" in first
    assert cause.startswith("BAD ") and "4 times" in cause and "multicast" in cause
    assert await gossamer("doctor", "--json") == 1
    told = json.loads(capsys.readouterr().out)
    assert (told["well"], told["findings"][0]["what"]) == (False, "no other member is alive")


async def test_topics_and_letters(node: FakeNode, capsys: pytest.CaptureFixture[str]) -> None:
    assert await gossamer("publish", "orders.eu.new", "[1]") == 0
    assert await gossamer("send", "bob", "2", "--durable", "--ttl", "5") == 0
    assert node.sent == [("orders.eu.new", [1]), ("bob", 2)]
    assert capsys.readouterr().out == "published\nletter-5\n"
    assert await gossamer("dead-letters") == 0
    line = capsys.readouterr().out
    assert line.startswith("l-1  to ") and "expired" in line and "\x1b" not in line
    assert await gossamer("dead-letters", "list", "--json") == 0
    assert json.loads(capsys.readouterr().out)[0]["made_ms"] == 7
    assert await gossamer("dead-letters", "redeliver", "l-1") == 0
    assert capsys.readouterr().out == "sent again as l-1-again\n"
    assert await gossamer("dead-letters", "redeliver") == 2


def shell(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "gossamer", *arguments], capture_output=True, text=True, timeout=NEVER_S, check=False,
        env={**os.environ, "PYTHONPATH": str(ROOT), **environment},
    )  # fmt: skip


def loaded_by(code: str) -> set[str]:
    """The modules that a Python process has loaded when it has run this."""
    told = subprocess.run(
        [sys.executable, "-c", f"import sys; {code}; print(*sys.modules)"], capture_output=True, text=True, check=True,
        timeout=NEVER_S, cwd=ROOT,
    )  # fmt: skip
    return set(told.stdout.splitlines()[-1].split())


def test_the_client_of_local_commands_is_light() -> None:
    assert not {"asyncio", "msgspec", "nacl", "cryptography"} & loaded_by(
        "import gossamer.mesh.control.machine.connection"
    )


@pytest.mark.posix
def test_help_is_quick_and_light() -> None:
    """0.15 s is the promise, and 0.07 what is seen: two thirds of it are click, and it loads little besides. (Counted,
    not timed: a busy machine must not fail this.)"""
    help_loads = loaded_by("from gossamer.mesh.cli.__main__ import run; run(['--help'])")
    heavy = {
        "aiohttp",
        "zeroconf",
        "nacl",
        "cryptography",
        "msgspec",
        "rich",
        "asyncio",
        "sqlite3",
        "msgpack",
        "json.tool",
    }
    assert not heavy & help_loads
    # By name, since the number of modules behind these differs between versions of Python and of click.
    libraries = loaded_by(
        "import __future__, binascii, click, gc, importlib.util, json, math, pathlib, shlex, signal, unicodedata;"
        "click.Group().main(['--help'], standalone_mode=False)"
    )
    besides = {each for each in help_loads - libraries if not each.startswith("gossamer.mesh.cli")}
    # Every command prepares its output for the system's console.
    besides -= {
        "gossamer.transport",
        "gossamer.transport.system",
        "gossamer.transport.system.console",
        "resource",
        "select",
    }
    declarations = {
        each for each in besides if re.fullmatch(r"gossamer\.mesh\.(extensions|integrations)(\.\w+(\.cli.*)?)?", each)
    }
    packages = {"gossamer", "gossamer.mesh", "gossamer.mesh.base", "gossamer.mesh.control"}
    small = {"gossamer.mesh.control.errors"}
    small |= {f"gossamer.mesh.base.{each}" for each in ("escaping", "extensions", "manifest", "sizes")}
    assert besides - declarations - packages == small


async def test_keys_and_priorities(node: FakeNode) -> None:
    assert await gossamer("send", "bob", "2", "--priority", "high", "--key", "k") == 0 and node.how == ("high", "k")
    assert await gossamer("request", "bob", "sum", "2", "--key", "r") == 0 and node.how == ("normal", "r")
    assert await gossamer("request", "bob", "sum", "2", "--priority", "low") == 0 and node.how == ("low", "")
    assert await gossamer("send", "bob", "2", "--priority", "higher") == 2
    assert await gossamer("send", "bob", "2", "--priority", "high", "--durable") == 2
    assert await gossamer("send", "bob", "2", "--key", "k" * 129) == 1


@pytest.mark.parametrize("kind", ["bash", "zsh", "fish"])
def test_completion_prints_a_script_and_completes(kind: str) -> None:
    assert "_GOSSAMER_COMPLETE" in shell("completion", kind).stdout
    at = "me" if kind == "fish" else "1"  # fish tells the word, the others its place
    told = shell(_GOSSAMER_COMPLETE=f"{kind}_complete", COMP_WORDS="gossamer me", COMP_CWORD=at).stdout
    assert "members" in told


async def test_a_shell_completes_keys_of_the_running_node(node: FakeNode) -> None:
    await gossamer("put", "greeting", "hello")
    await gossamer("put", "gloss", "x")
    told = await asyncio.to_thread(
        shell, _GOSSAMER_COMPLETE="bash_complete", COMP_WORDS="gossamer get gr", COMP_CWORD="2"
    )
    assert told.stdout == "plain,greeting\n"


def test_no_help_is_cut_or_wider_than_a_terminal() -> None:
    from gossamer.mesh.cli.commands.root import gossamer as root

    helps = [["--help"], ["sim", "--help"], *([name, "--help"] for name in root.list_commands(click.Context(root)))]
    for each in helps:
        told = CliRunner().invoke(root, each, terminal_width=80).output
        _usage, *lines = told.splitlines()
        assert lines, each
        assert [line for line in lines if line.endswith("...") or len(line) > 80] == [], each


def test_every_command_is_in_a_section_of_the_help() -> None:
    from gossamer.mesh.cli.commands.root import gossamer as root

    for group in (root, root.commands["task"]):
        assert {*group.commands} <= {*group.list_commands(click.Context(group))}


def flags_by_heading(command: click.Command) -> dict[str, list[str]]:
    """The first word of each row in the help of ``command``, by the heading above it."""
    text = CliRunner().invoke(command, ["--help"], terminal_width=80).output
    sections = re.findall(r"^(\w.*):\n((?:  .*\n)+)", text, re.M)
    return {heading: re.findall(r"^  ([^\s,]+)", rows, re.M) for heading, rows in sections}


@pytest.mark.parametrize("name", ["up", "run"])
def test_help_lists_each_option_once_by_topic_with_the_main_ones_first(name: str) -> None:
    from gossamer.mesh.cli.commands.root import gossamer as root

    command = root.commands[name]
    sections = flags_by_heading(command)
    assert next(iter(sections.items())) == ("Main options", ["--data", "--secret-file", "--join", "--pair"])
    assert sections["Restoring a backup"] == ["--restore", "--member", "--identity"]
    # click keeps the help option of a command's first run, and that lacks "-h" if a test has bypassed the root.
    assert sections["Other options"].pop() in ("-h", "--help")
    assert sections["Other options"] == ["--chaos"], "a new option needs a section"
    declared = [option.opts[0] for option in command.params if isinstance(option, click.Option)]
    listed = [flag for flags in sections.values() for flag in flags]
    assert sorted(listed) == sorted(declared)


def test_a_plugin_names_its_own_section_of_the_help() -> None:
    from gossamer.mesh.cli.config.command import MemberCommand
    from gossamer.mesh.cli.process.plugin import Plugin, options_of, sections_of

    class Greetings(Plugin):
        section = "Greetings"
        options = (click.option("--greet/--no-greet"), click.option("--greeting"))

    class WithoutSection(Plugin):
        options = (click.option("--wave"),)

    plugins = [WithoutSection, Greetings]

    @click.command(cls=MemberCommand, sections=list(sections_of(plugins)))
    @options_of(plugins)
    def up() -> None: ...

    assert flags_by_heading(up) == {"Greetings": ["--greet", "--greeting"], "Other options": ["--wave", "--help"]}


def test_every_command_is_on_its_page() -> None:
    from gossamer.mesh.cli.commands.root import gossamer as root

    generate = runpy.run_path(str(ROOT / "docs/hooks/commands.py"))["on_page_markdown"]
    file = SimpleNamespace(src_uri="reference/commands.md")
    page = generate((ROOT / "docs" / file.src_uri).read_text(encoding="utf-8"), SimpleNamespace(file=file))
    names = root.list_commands(click.Context(root))
    assert "up" in names and "demo" in names
    assert [name for name in names if f"\n## {name}\n" not in page] == []
    assert "Usage: gossamer task submit" in page and "`GOSSAMER_DATA` for `--data`" in page
    about_up = page.partition("\n## up\n")[2].partition("\n## ")[0]
    assert "(../operations/configuration.md)" in about_up
    assert "\nMain options:\n  --data" in about_up


def test_version() -> None:
    assert shell("--version").stdout.startswith("gossamer ")


@pytest.mark.posix
def test_a_reader_that_has_enough_is_no_error() -> None:
    done = subprocess.run(
        f"{sys.executable} -m gossamer completion bash | head -c 1", shell=True, capture_output=True, text=True,
        timeout=NEVER_S, check=True, cwd=ROOT,
    )  # fmt: skip
    assert done.stderr == ""


async def test_what_waits_for_a_member_and_spaces_can_go(node: FakeNode, capsys: pytest.CaptureFixture[str]) -> None:
    assert await gossamer("pending-letters") == 0
    assert capsys.readouterr().out.endswith("tea  (3 tries)\n")
    assert await gossamer("pending-letters", "list", "bob", "--json") == 0
    assert json.loads(capsys.readouterr().out)[0]["tries"] == 3
    assert await gossamer("pending-letters", "discard") == 2
    capsys.readouterr()
    assert await gossamer("pending-letters", "discard", "bob") == 0
    assert capsys.readouterr().out == "1 discarded\n"
    assert await gossamer("drop-space", "main") == 0
    assert await gossamer("drop-space", "typo") == 1
    assert capsys.readouterr().out == "dropped\nthis node has no space 'typo'\n"


@pytest.mark.parametrize("state", ["searching", "syncing", "joined", "alone", "unreached"])
async def test_get_and_doctor_say_when_the_node_may_not_know_its_mesh(
    node: FakeNode, capsys: pytest.CaptureFixture[str], state: str
) -> None:
    node.join_state = state
    assert await gossamer("get", "missing") == 1
    assert ("reaches no member" in capsys.readouterr().err) == (state == "unreached")
    await gossamer("doctor")
    assert (f"the join state of this node is {state}" in capsys.readouterr().out) == (state != "joined")
