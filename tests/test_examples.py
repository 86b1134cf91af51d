"""The examples run as they stand."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import urllib.request
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lan.lan import free_ports

ROOT = Path(__file__).resolve().parent.parent


@pytest.fixture
def processes() -> Iterator[list[subprocess.Popen[str]]]:
    """Programs that are ended with the test."""
    started: list[subprocess.Popen[str]] = []
    yield started
    for each in started:
        each.kill()
        each.communicate()


def start(*arguments: str, stdin: int = subprocess.DEVNULL, **environment: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, *arguments], stdin=stdin, stdout=subprocess.PIPE, text=True, cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT), **environment},
    )  # fmt: skip


def lines_until(process: subprocess.Popen[str], wanted: str) -> None:
    """Read until a line has ``wanted``; the test's own timeout is the bound."""
    assert process.stdout is not None
    for line in process.stdout:
        if wanted in line:
            return
    raise AssertionError(f"it ended without {wanted!r}")


def test_the_lan_example(processes: list[subprocess.Popen[str]], tmp_path: Path) -> None:
    """Two that have the same secret file see each other; the secret is this test's own, so nobody else joins."""
    (tmp_path / "secret").write_text(uuid.uuid4().hex)
    for _ in range(2):
        processes.append(start("examples/lan.py", str(tmp_path / "secret")))
    for each in processes:
        lines_until(each, "+ ")


def test_ten_lines(processes: list[subprocess.Popen[str]]) -> None:
    """Alone or not (it is the default mesh of this machine), it prints the count it raised."""
    processes.append(start("examples/embed.py"))
    lines_until(processes[0], " visits, ")


@pytest.mark.slow
def test_the_chat(processes: list[subprocess.Popen[str]], tmp_path: Path) -> None:
    """Two in the room: what one types the other reads, however long they took to find each other."""
    (tmp_path / "secret").write_text(uuid.uuid4().hex)
    for name in ("anna", "ben"):
        processes.append(start("examples/chat.py", str(tmp_path / "secret"), name, stdin=subprocess.PIPE))
        lines_until(processes[-1], f"{name} is here")
    anna, ben = processes
    is_heard = threading.Event()

    def type_on() -> None:
        assert anna.stdin is not None
        while not is_heard.wait(0.2):
            anna.stdin.write("hello\n")
            anna.stdin.flush()

    typing = threading.Thread(target=type_on)
    typing.start()
    try:
        lines_until(ben, "anna: hello")
    finally:
        is_heard.set()
        typing.join()


@pytest.mark.slow
def test_the_work_queue_survives_its_worker(processes: list[subprocess.Popen[str]], tmp_path: Path) -> None:
    """The worker is killed amid its jobs; the next one ends them, and the count is exact."""
    around = {"WORK_SECRET": uuid.uuid4().hex, "WORK_DATA": str(tmp_path)}
    processes.append(start("examples/work_queue.py", "worker", **around))
    lines_until(processes[0], "ready")
    processes.append(start("examples/work_queue.py", "boss", "100", **around))
    lines_until(processes[1], "100 jobs are safe")
    processes[0].kill()
    processes.append(start("examples/work_queue.py", "worker", **around))
    lines_until(processes[1], "100 jobs done")


@pytest.mark.slow
def test_the_sensors_are_all_read(processes: list[subprocess.Popen[str]]) -> None:
    """Three rooms publish; whoever watches sees all three."""
    around = {"SENSORS_SECRET": uuid.uuid4().hex}
    for words in (("watch",), ("sensor", "attic"), ("sensor", "cellar"), ("sensor", "hall")):
        processes.append(start("examples/sensors.py", *words, **around))
    lines_until(processes[0], "3 rooms: attic ")


@pytest.mark.slow
def test_the_web_apps_pages_show_the_same_and_none_holds_up_the_end(processes: list[subprocess.Popen[str]]) -> None:
    """A page that watched held the server up for a minute after Ctrl-C."""
    around = {"WEB_SECRET": uuid.uuid4().hex}
    ports = free_ports(2)
    for port in ports:
        processes.append(start("examples/web.py", str(port), **around))
    for each in processes:
        lines_until(each, "Running on")
    one, other = (f"http://localhost:{port}/" for port in ports)
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))  # whatever the environment says
    with direct.open(one + "live") as page:
        direct.open(other + "guests", b"name=ann").close()
        assert any(b'"guests": ["ann"]' in line for line in page)
        processes[0].send_signal(signal.SIGINT)
        assert processes[0].wait(30) == 0
