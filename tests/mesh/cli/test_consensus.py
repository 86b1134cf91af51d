"""The commands of consensus, with a real node that is the only voter."""

from __future__ import annotations

import json
import os
import pty
import signal
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from mesh.cli.__main__ import run
from mesh.core.diagnosis import diagnose
from tests.mesh.cli.nodes import Nodes, read_until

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
    words = [sys.executable, "-m", "mesh.cli", "lock", "c", "--", "sh", "-c", script]
    opened = [(os.POSIX_SPAWN_OPEN, each, os.ttyname(theirs), os.O_RDWR, 0) for each in range(3)]
    pid = os.posix_spawn(sys.executable, words, mesh.home, file_actions=opened, setsid=True, setsigdef=[signal.SIGINT])
    with os.fdopen(ours, "r+b", buffering=0) as terminal, os.fdopen(theirs, "rb"):
        terminal.write(b"tea\n")
        assert any(b"got tea" in line for line in terminal)
        terminal.write(b"\x03")
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 4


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
    last = diagnose({"id": "a"}, [], [], [], groups)[-1]
    assert last.level == level and words in f"{last.text} {last.remedy}"
