"""``gossamer up`` as a real process: what it prints first, how it ends, and what it refuses."""

from __future__ import annotations

import io
import json
import os
import shutil
import signal
import socket
import stat
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from gossamer.mesh.cli.__main__ import run
from gossamer.mesh.cli.process.up import read_secret
from gossamer.mesh.control.errors import ControlError
from gossamer.transport.mesh_keys import spelled
from tests.lan.lan import NEVER_S as WAIT_S

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture
def home(tmp_path: Path) -> dict[str, str]:
    """The environment of a user with an empty state folder."""
    return {**os.environ, "PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(tmp_path / "state")}


@contextmanager
def up(
    home: dict[str, str], *arguments: str, program: tuple[str, ...] = ("-m", "gossamer")
) -> Iterator[tuple[subprocess.Popen[str], dict[str, Any]]]:
    """A running node, alone on its mesh, and its ready event."""
    process = subprocess.Popen(
        [sys.executable, *program, "up", "--json", "--no-discovery", *arguments], env=home, text=True,
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
    )  # fmt: skip
    try:
        assert process.stdout is not None and process.stderr is not None
        line = process.stdout.readline()
        assert line, process.stderr.read()
        yield process, json.loads(line)
    finally:
        process.send_signal(signal.SIGTERM) if process.poll() is None else None
        try:
            process.wait(WAIT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        process.communicate()


def process(home: dict[str, str], *arguments: str) -> subprocess.CompletedProcess[str]:
    """A command as users run it."""
    return subprocess.run(
        [sys.executable, "-m", "gossamer", *arguments], env=home, capture_output=True, text=True, timeout=WAIT_S,
        check=False,
    )  # fmt: skip


def gossamer(home: dict[str, str], *arguments: str) -> subprocess.CompletedProcess[str]:
    """The same in this process, which takes a tenth of the time."""
    out, err = io.StringIO(), io.StringIO()
    with patch.dict(os.environ, home, clear=True), redirect_stdout(out), redirect_stderr(err):
        code = run([*arguments])
    return subprocess.CompletedProcess(arguments, code, out.getvalue(), err.getvalue())


def refused(home: dict[str, str], *arguments: str, code: int = 1) -> str:
    """The one line that an ``up`` which cannot start prints."""
    done = process(home, "up", "--no-discovery", *arguments)
    assert (done.returncode, done.stdout) == (code, ""), done
    assert len(done.stderr.splitlines()) == 1, done.stderr
    return done.stderr


@pytest.mark.slow
def test_ready_comes_first_then_state_from_the_shell_and_a_clean_end(home: dict[str, str], tmp_path: Path) -> None:
    with up(home, "ann") as (process, ready):
        data = tmp_path / "state" / "gossamer" / "default" / "ann"
        assert set(ready) == {"event", "id", "name", "mesh", "addresses", "data"}
        assert (ready["event"], ready["name"], ready["mesh"], ready["data"]) == ("ready", "ann", "default", str(data))
        assert all(each.startswith("127.0.0.1:") for each in ready["addresses"])
        assert stat.S_IMODE(data.stat().st_mode) & 0o777 == 0o700  # a volume may hand on its group
        assert gossamer(home, "incr", "hits", "5").stdout == "5\n"
        assert gossamer(home, "incr", "hits", "-2").stdout == "3\n"
        assert gossamer(home, "add", "tags", "[1, 2]").returncode == 0
        assert gossamer(home, "put", "tags", "x").returncode == 1
        assert gossamer(home, "id").stdout.strip() == ready["id"]
        assert gossamer(home, "send", "nobody", "1").returncode == 1
        process.send_signal(signal.SIGTERM)
        assert process.wait(WAIT_S) == 0
    assert gossamer(home, "id", "ann").stdout.strip() == ready["id"]
    assert gossamer(home, "members").returncode == 3
    with up(home, "ann") as (_, again):
        assert again["id"] == ready["id"]
        dump = json.loads(gossamer(home, "dump", "--json").stdout)
        assert dump["value"] == {"hits": 3, "tags": [[1, 2]]}
        assert dump["digest"] == gossamer(home, "digest").stdout.strip()


@pytest.mark.posix
def test_watch_prints_changes_until_it_is_ended(home: dict[str, str], tmp_path: Path) -> None:
    printed = tmp_path / "watched"
    with up(home, "ann"), printed.open("w") as out:
        watching = subprocess.Popen([sys.executable, "-m", "gossamer", "watch", "k", "--json"], env=home, stdout=out)
        until, number = time.monotonic() + WAIT_S, 0
        while not printed.read_text().endswith("\n"):  # whenever it begins to listen, a change comes after
            number += 1
            assert gossamer(home, "put", "k", str(number)).returncode == 0
            assert time.monotonic() < until
        watching.send_signal(signal.SIGINT)
        assert watching.wait(WAIT_S) == 0
        event = json.loads(printed.read_text().splitlines()[0])
        assert (event["key"], event["type"], event["local"]) == ("k", "register", True)
        assert 1 <= event["value"] <= number


@pytest.mark.slow
def test_without_a_name_the_second_node_gets_the_next(home: dict[str, str]) -> None:
    base = socket.gethostname().split(".")[0]
    with up(home) as (_, first), up(home) as (_, second):
        assert (first["name"], second["name"]) == (base, f"{base}-2")
        told = gossamer(home, "members")
        assert told.returncode == 3
        assert "2 nodes" in told.stderr
        assert "already" in refused(home, base)


ON_HOST = """
import socket, sys
from gossamer.transport.system import machine_ids
host, machine = sys.argv.pop(1), sys.argv.pop(1)
socket.gethostname = lambda: host
machine_ids.machine_ids = lambda: [machine]
from gossamer.mesh.cli.__main__ import main
main()
"""


@pytest.mark.slow
def test_a_renamed_host_keeps_its_nodes_and_a_renamed_clone_does_not(home: dict[str, str]) -> None:
    def two_nodes(host: str, machine: str) -> list[tuple[str, str]]:
        program = ("-c", ON_HOST, host, machine)
        with up(home, program=program) as (_, first), up(home, program=program) as (_, second):
            return [(ready["name"], ready["id"]) for ready in (first, second)]

    before = two_nodes("büro.local", "first machine")
    assert [name for name, _ in before] == ["büro", "büro-2"]
    assert two_nodes("dhcp-17.example.org", "first machine") == before
    assert [name for name, _ in two_nodes("till", "second machine")] == ["till", "till-2"]


@pytest.mark.slow
def test_who_renamed_the_host_is_told_how_to_go_on_as_before(home: dict[str, str]) -> None:
    with up(home, "old-name"):
        pass
    with up(home) as (process, _):
        process.send_signal(signal.SIGTERM)
        told = process.communicate(timeout=WAIT_S)[1]
        assert "not running: old-name — " in told and "gossamer up old-name" in told
    with up(home) as (process, _):  # it is no new node any more
        process.send_signal(signal.SIGTERM)
        assert "old-name" not in process.communicate(timeout=WAIT_S)[1]


@pytest.mark.slow
def test_a_data_directory_is_one_folder_wherever_it_is_named(home: dict[str, str], tmp_path: Path) -> None:
    """Relative to the folder of ``up``, or to the home: no shell reads the ``~`` of ``--data=~/node``."""
    home = {**home, "HOME": str(tmp_path)}
    for given, data in ((os.path.relpath(tmp_path / "data"), tmp_path / "data"), ("~/node", tmp_path / "node")):
        with up(home, "ann", f"--data={given}") as (_, ready):
            assert Path(ready["data"]).resolve() == data
            elsewhere = subprocess.run(
                [sys.executable, "-m", "gossamer", "id"], env=home, cwd=tmp_path, capture_output=True, text=True,
                timeout=WAIT_S, check=True,
            )  # fmt: skip
            assert elsewhere.stdout.strip() == ready["id"]
    assert not (Path.cwd() / "~").exists()


@pytest.mark.slow
def test_an_id_needs_no_running_node(home: dict[str, str]) -> None:
    assert "no node has run here" in gossamer(home, "id").stderr
    with up(home, "ann") as (_, ready):
        pass
    assert gossamer(home, "id").stdout.strip() == ready["id"]
    with up(home, "bob"):
        pass
    told = gossamer(home, "id")
    assert (told.returncode, "ann, bob" in told.stderr) == (3, True)


@pytest.mark.slow
def test_a_node_that_hangs_is_not_taken_for_none(home: dict[str, str]) -> None:
    with up(home, "ann") as (process, _):
        process.send_signal(signal.SIGSTOP)
        told = gossamer(home, "members")
        process.send_signal(signal.SIGCONT)
        assert (told.returncode, "does not answer" in told.stderr) == (1, True), told.stderr


@pytest.mark.slow
def test_a_set_of_either_kind_is_written_as_it_is(home: dict[str, str], tmp_path: Path) -> None:
    program = (
        "import asyncio, sys\nfrom gossamer import Node\nasync def main():\n"
        "    async with Node('ann', data=sys.argv[1], discovery=False) as node:\n"
        "        node.set('tags', remove_wins=True).add('a')\n        await node.space('main').flush()\n"
        "asyncio.run(main())"
    )
    data = str(tmp_path / "data")
    subprocess.run([sys.executable, "-c", program, data], env=home, check=True, timeout=WAIT_S)
    with up(home, "ann", "--data", data):
        assert gossamer(home, "add", "tags", "b").returncode == 0
        assert gossamer(home, "remove", "tags", "a").returncode == 0
        assert gossamer(home, "get", "tags").stdout == '["b"]\n'


@pytest.mark.slow
def test_ctrl_c_a_closed_terminal_and_leave_end_it_with_0(home: dict[str, str]) -> None:
    for number in (signal.SIGINT, signal.SIGHUP):
        with up(home, "ann") as (process, _):
            process.send_signal(number)
            assert process.wait(WAIT_S) == 0
    with up(home, "ann") as (process, _):
        assert gossamer(home, "leave").returncode == 0
        assert process.wait(WAIT_S) == 0


@pytest.mark.slow
def test_what_cannot_start_says_why_in_one_line(home: dict[str, str], tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert "in use" in refused(home, "a", "--listen", f"127.0.0.1:{taken.getsockname()[1]}")
    assert "gossamer secret >" in refused(home, "a", "--secret-file", str(tmp_path / "missing"))
    (tmp_path / "empty").touch()
    assert "is empty" in refused(home, "a", "--secret-file", str(tmp_path / "empty"))
    assert "HOST:PORT" in refused(home, "a", "--listen", "nonsense", code=2)
    assert "admit anyone" in refused(home, "a", "--listen", "0.0.0.0:0", code=2)
    assert "HOST:PORT" in refused(home, "a", "--join", "host:nonsense", code=2)


def test_a_secret_file_is_read_as_people_save_it(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    secret, file = "zqxll-p6osm-5u4li-in7az-bq7d4-a", tmp_path / "mesh.secret"
    for raw in (f"{secret}\r\n".encode(), f"{secret}\r\n".encode("utf-16")):
        file.write_bytes(raw)
        assert read_secret(file) == secret
        assert capsys.readouterr().err == ""
    file.write_text(f"SECRET={secret.upper()}", "utf-8-sig")
    assert spelled(read_secret(file) or "") == secret.encode()
    assert capsys.readouterr().err == ""
    file.write_text("pässword", "latin-1")
    with pytest.raises(ControlError, match="neither UTF-8 nor UTF-16"):
        read_secret(file)


def test_a_data_directory_that_cannot_be_used_is_named_in_one_line(home: dict[str, str], tmp_path: Path) -> None:
    """In ways that stop root too; a directory without permission is the same ``OSError``."""
    (tmp_path / "file").touch()
    broken = tmp_path / "broken"
    (broken / "state.db").mkdir(parents=True)
    for data in (tmp_path / "file" / "below", broken):
        told = refused(home, "a", "--data", str(data))
        assert str(data) in told and "--data" in told, told


@pytest.mark.parametrize(("number", "words"), [("99\n", "format 99, and this one reads"), ("\0\0", "is damaged")])
def test_an_unknown_data_format_is_named_in_one_line(
    home: dict[str, str], tmp_path: Path, number: str, words: str
) -> None:
    data = tmp_path / "data"
    data.mkdir()
    (data / "state.format").write_text(number)
    line = refused(home, "a", "--data", str(data))
    assert words in line and "disk space" not in line, line
    assert [each.name for each in data.iterdir()] == ["state.format"]


@pytest.mark.posix
def test_a_key_that_others_can_read_is_not_used(home: dict[str, str], tmp_path: Path) -> None:
    with up(home, "ann") as (_, ready):
        key = Path(ready["data"]) / "node.key"
    key.chmod(0o644)
    assert "node.key" in refused(home, "ann")
    assert gossamer(home, "id", "ann").returncode == 1


@pytest.mark.slow
def test_the_demo_holds(home: dict[str, str]) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "gossamer", "demo", "--json"], env=home, capture_output=True, text=True, timeout=100,
        check=False,
    )  # fmt: skip
    events = [json.loads(line) for line in done.stdout.splitlines()]
    assert done.returncode == 0, done
    chapters = [each["name"] for each in events if each["event"] == "chapter"]
    assert chapters == ["discover", "share", "cut", "heal", "kill", "recover", "failover"]
    assert events[-1]["event"] == "done"


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_demo_leaves_nothing(home: dict[str, str], tmp_path: Path, number: signal.Signals) -> None:
    folder = tmp_path / "temporary"
    folder.mkdir()
    demo = subprocess.Popen(
        [sys.executable, "-m", "gossamer", "demo", "--json"], env={**home, "TMPDIR": str(folder)}, text=True,
        stdout=subprocess.PIPE, stderr=subprocess.PIPE,
    )  # fmt: skip
    assert demo.stdout is not None
    while '"step"' not in demo.stdout.readline():
        assert demo.poll() is None
    demo.send_signal(number)
    _, err = demo.communicate(timeout=WAIT_S)
    assert demo.returncode == 1
    assert "interrupted" in err
    assert list(folder.iterdir()) == []
    if shutil.which("ps"):
        listed = subprocess.run(["ps", "-eo", "args"], capture_output=True, text=True, check=False).stdout
        assert str(folder) not in listed
