"""The commands of consensus, with a real node that is the only voter."""

from __future__ import annotations

import json
import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from gossamer import Node
from gossamer.mesh.cli.__main__ import run
from gossamer.mesh.core.diagnosis import diagnose
from gossamer.mesh.extensions.consensus.cli.locks import lock
from tests.mesh.cli.nodes import Nodes, read_until, until

SLEEP = ("sh", "-c", "sleep 3600 & echo began $GOSSAMER_TOKEN; wait")  # its child holds the pipe


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with Nodes(tmp_path_factory.mktemp("voter")) as nodes:
        nodes.start("ann", program=None)
        assert [(each["name"], each["leader"]) for each in nodes.json("voters", "found", "ann")] == [("ann", True)]
        yield nodes


@pytest.mark.slow
@pytest.mark.parametrize("way", ["--data", "--join"])
def test_keys_and_voters(mesh: Nodes, way: str, capsys: pytest.CaptureFixture[str]) -> None:
    def typed(*words: str, code: int = 0) -> Any:
        place = mesh.ready["ann"]["data"] if way == "--data" else mesh.ready["ann"]["addresses"][0]
        assert run([*words, way, place, "--json"]) == code
        out, errors = capsys.readouterr()
        return errors if code else json.loads(out)

    version = typed("kv", "put", "a", "-5", "--if-version", "0")["version"]
    assert f"has version {version}" in typed("kv", "put", "a", "6", "--if-version", "0", code=1)
    assert [typed("kv", "get", "a")] == typed("kv", "list") == [{"key": "a", "value": -5, "version": version}]
    assert typed("kv", "list", "--store", "other") == typed("leader", "free") == []
    assert typed("kv", "delete", "a")["deleted"] and "no key 'a'" in typed("kv", "get", "a", code=1)
    assert [each["lag"] for each in typed("voters", "list")] == [0]
    if way == "--data":
        assert typed("status")["consensus"][0]["leader"] == "ann"
    assert "nobody" in typed("voters", "add", "nobody", code=1)
    assert "--yes" in typed("voters", "recover", code=2)


@pytest.mark.slow
def test_a_holder_excludes_others_and_passes_on_signals(mesh: Nodes) -> None:
    holder = mesh.spawn("lock", "a", "--", *SLEEP)
    assert int(read_until(holder, "began").split()[1]) > 0
    assert mesh.spawn("lock", "a", "-n", "-E", "9", "--", "true").wait() == 9
    holder.terminate()
    assert (holder.stdout.read(), holder.wait()) == ("", 128 + signal.SIGTERM)
    assert mesh.spawn("lock", "a", "-n", "--", "sh", "-c", "exit 7").wait() == 7


@pytest.mark.slow
def test_the_command_ends_when_its_holder_is_frozen(mesh: Nodes) -> None:
    holder = mesh.spawn("leader", "b", "--ttl", "2", "--", "sh", "-c", "trap 'echo ended' TERM; " + SLEEP[2])
    read_until(holder, "began")
    holder.send_signal(signal.SIGSTOP)
    read_until(holder, "ended")
    holder.send_signal(signal.SIGCONT)
    assert (holder.stdout.read(), holder.wait()) == ("", 75)


@pytest.mark.slow
def test_the_command_has_the_terminal_and_gets_ctrl_c(mesh: Nodes) -> None:
    ours, theirs = pty.openpty()
    script = "trap 'exit 4' INT; read word; sh -c \"echo got $word; exec sleep 3600\""
    words = [sys.executable, "-m", "gossamer", "lock", "c", "--", "sh", "-c", script]

    def log_in() -> None:
        os.login_tty(theirs)
        signal.signal(signal.SIGINT, signal.SIG_DFL)

    process = subprocess.Popen(words, env=mesh.home, preexec_fn=log_in)
    with os.fdopen(ours, "r+b", buffering=0) as terminal, os.fdopen(theirs, "rb"):
        terminal.write(b"tea\n")
        assert any(b"got tea" in line for line in terminal)
        terminal.write(b"\x03")
        assert process.wait() == 4


@pytest.mark.slow
def test_the_command_has_its_own_environment_and_exit_code(mesh: Nodes) -> None:
    words = [sys.executable, "-m", "gossamer", "lock", "d", "sh", "-c", "echo ${LC_CTYPE-none}; exit 7"]
    done = subprocess.run(
        words, env={key: each for key, each in mesh.home.items() if not key.startswith(("LC_", "LANG"))},
        preexec_fn=lambda: signal.signal(signal.SIGCHLD, signal.SIG_IGN), capture_output=True, check=False,
        process_group=0,
    )  # fmt: skip
    assert done.returncode == 7 and (done.stdout == b"none\n" or sys.platform != "linux")


@pytest.mark.parametrize("before", ["a", "a --", "-w 3 a", "a --ttl=4 -E 2", "--mesh m a -w 3 --"])
def test_options_after_the_start_of_the_command_are_its_own(before: str) -> None:
    words = ("cp", "-n", "--json", "-x", "--help", "--", "old")
    found = lock.make_context("lock", [*before.split(), *words]).params
    assert (found["name"], found["words"], found["no_wait"], found["as_json"]) == ("a", words, False, False)


@pytest.mark.parametrize("words", ["a --", "a -n", "a -w 1", "--ttl 5 a", "a -E 3", "a -n --"])
def test_a_missing_command_is_an_error(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["lock", *words.split()]) == 2 and "COMMAND is missing" in capsys.readouterr().err


@pytest.mark.slow
def test_each_change_of_the_voters(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def node(name: str, **options: Any) -> Any:
        return Node(name, data=tmp_path / name, listen="127.0.0.1:0", discovery=False, **options)

    def voters(*words: str, at: Any = None) -> list[str]:
        assert run(["voters", *words, "--join", (at or ann).addresses[0], "--json"]) == 0
        return [each["name"] for each in json.loads(capsys.readouterr().out)]

    with node("bob") as bob:
        assert voters("found", "bob", at=bob) == ["bob"]
    with node("ann") as ann:
        assert voters("found", "ann") == ["ann"]
        with node("bob", bootstrap=ann.addresses):
            until(lambda: len(ann.voters.status()) == 2 and len(ann.members()) == 2)
            assert voters("choose", "ann") == ["ann"]
            assert voters("add", "bob") == ["ann", "bob"]
            assert voters("remove", "bob") == ["ann"]
            assert voters("replace", "ann", "bob") == ["bob"]
        assert voters("found", "--force", "ann") == ["ann"]


@pytest.mark.parametrize(
    ("down", "problem", "level", "words"),
    [
        ("", "", "ok", "a:1, b:1; keys below /p/"),
        ("no answer", "", "bad", "b:1 (no answer)"),
        ("", "denied", "bad", "denied"),
    ],
)
def test_doctor_names_the_endpoints_of_etcd(down: str, problem: str, level: str, words: str) -> None:
    endpoints = [{"address": "a:1", "problem": ""}, {"address": "b:1", "problem": down}]
    last = diagnose({"id": "a"}, [], [], etcd={"endpoints": endpoints, "prefix": "/p/", "problem": problem})[-1]
    assert last.level == level and words in f"{last.text} {last.remedy}"


def group(id: str = "1", leader: str | None = "a", has_quorum: bool = True, **last: Any) -> dict[str, Any]:
    voters = [{"name": name, "role": "follower", "lag": 0, "problem": ""} for name in "abc"]
    voters[-1] |= last
    return {"id": id, "leader": leader, "term": 7, "has_quorum": has_quorum, "voters": voters}


@pytest.mark.parametrize(
    ("groups", "level", "words"),
    [
        ([group(lag=3)], "ok", "a leads in term 7; lag: a 0, b 0, c 3"),
        ([group(lag=5000)], "note", "c is 5000 entries behind"),
        ([group(role="learner")], "note", "voters add"),
        ([group(lag=None, problem="has lost its data")], "bad", "voters replace c"),
        ([group(leader=None)], "bad", "no leader"),
        ([group(leader=None, has_quorum=False)], "bad", "voters recover"),
        ([group(), group("2")], "bad", "voters choose"),
    ],
)
def test_doctor_has_a_remedy_for_each_trouble_of_voters(groups: list[Any], level: str, words: str) -> None:
    last = diagnose({"id": "a"}, [], [], groups)[-1]
    assert last.level == level and words in f"{last.text} {last.remedy}"


@pytest.mark.slow
def test_a_command_that_outlives_its_lock_does_not_succeed(mesh: Nodes) -> None:
    breaks_it = f'trap "" TERM; {sys.executable} -m gossamer lock c --break "$GOSSAMER_TOKEN"; exit 0'
    assert mesh.spawn("lock", "c", "--", "sh", "-c", breaks_it).wait() == 75
