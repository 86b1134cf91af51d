"""The command line, in real processes."""

import _winapi
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from gossamer.transport.system.private_files import how_to_hide
from tests.windows import console

CTRL_C, CTRL_BREAK, CLOSE = b"0", b"1", b"2"
TEXT = "Grüße, 世界 🙂"
AGENT = """
import ctypes, os, subprocess, sys
from gossamer import Agent, TaskContext

agent = Agent("shop")

def shout(text):
    print(text)
    return text.upper() + "\\r\\n\\x1a"

def hang():
    child = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
    print("hanging", os.getpid(), child.pid, flush=True)
    ctypes.PyDLL("kernel32").Sleep(600_000)  # holds the interpreter lock

@agent.task("loud")
async def loud(ctx: TaskContext, text: str):
    return await ctx.options(process=True).step("shout", shout, text)

@agent.task("stuck")
async def stuck(ctx: TaskContext):
    await ctx.options(process=True).step("hang", hang)
"""


class Running(subprocess.Popen):
    def line_with(self, word: str) -> str:
        seen = []
        for line in self.stdout:
            seen.append(line.decode())
            if word in seen[-1]:
                assert "Traceback" not in "".join(seen), "".join(seen)
                return seen[-1]
        raise AssertionError(f"no {word!r} in:\n{''.join(seen)}")

    def stop_by(self, event: bytes) -> str:
        self.stdin.write(event)
        self.stdin.flush()
        output = self.stdout.read().decode()
        assert self.wait() == 0 and "Traceback" not in output, output
        return output


Start = Callable[..., Running]


@pytest.fixture(autouse=True)
def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    monkeypatch.setenv("LOCALAPPDATA", str(tmp_path))
    Path("shop.py").write_text(AGENT)
    with ExitStack() as stack:

        def started(line: str, module: str = "gossamer") -> Running:
            command = [sys.executable, console.__file__, module, *line.split()]
            process = Running(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield started


def gossamer(*words: str, given: bytes = b"", code: int = 0) -> bytes:
    done = subprocess.run([sys.executable, "-m", "gossamer", *words], input=given, capture_output=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stderr if code else done.stdout


def through_powershell(output: bytes) -> bytes:
    return output.decode("cp437").encode("utf-16")


@pytest.mark.parametrize("event", [CTRL_C, CTRL_BREAK, CLOSE])
def test_the_console_stops_a_node_gracefully(start: Start, event: bytes) -> None:
    node = start("up aux --no-discovery")
    node.line_with("ready")
    data = Path("gossamer", "default", "%61ux")
    assert [how_to_hide(data / name) for name in ("control.sock", "node.key", "state.db", "state.db-wal")] == [None] * 4
    assert "stopping" in node.stop_by(event)
    assert not {"control.sock", "state.db-wal"} & {path.name for path in data.iterdir()}


def test_values_and_files_pass_powershell_and_legacy_code_pages(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("secret").write_bytes(through_powershell(gossamer("secret")))
    node = start("up --no-discovery --secret-file secret --listen 127.0.0.1:0 --data elsewhere --web 127.0.0.1:0")
    page = node.line_with("page:").split()[-1]
    with build_opener(ProxyHandler({})).open(page + "readyz") as answer:
        assert answer.read() == b"ok\n"

    gossamer("put", "text", TEXT)
    export = through_powershell(gossamer("export"))
    gossamer("put", "text", "*.py")
    assert gossamer("get", "text").strip() == b"*.py"
    gossamer("import", "-", given=export)
    assert gossamer("get", "text").decode().strip() == TEXT

    content = bytes(range(256)) + b"\r\n"
    reference = gossamer("blob", "put", "-", given=content).decode().strip()
    Path("copy").write_text("old")
    gossamer("blob", "get", reference, "-o", "copy")
    assert Path("copy").read_bytes() == content

    monkeypatch.setenv("PYTHONIOENCODING", "cp437")
    assert gossamer("get", "text").decode("cp437").startswith("Grüße, \\u4e16")
    gossamer("leave")
    assert node.wait() == 0


def test_ctrl_c_interrupts_a_blocking_call(start: Start) -> None:
    Path("waits.py").write_text(
        "import asyncio, contextlib\n"
        "from gossamer.transport.system_env import LoopThread\n"
        "async def wait():\n"
        "    print('waiting', flush=True)\n"
        "    await asyncio.sleep(600)\n"
        "with contextlib.suppress(KeyboardInterrupt):\n"
        "    LoopThread().run(wait)\n"
    )
    program = start("", "waits")
    program.line_with("waiting")
    program.stop_by(CTRL_C)


def test_a_step_runs_in_a_process_that_ends_with_its_node(start: Start) -> None:
    node = start("run shop.py --no-discovery")
    node.line_with("ready")
    task = gossamer("task", "submit", "loud", f"text={TEXT}").decode().strip()
    assert json.dumps(TEXT.upper() + "\r\n\x1a").encode() in gossamer("task", "watch", task, "--json")

    task = gossamer("task", "submit", "stuck").decode().strip()
    pids = node.line_with("hanging").split()[-2:]
    processes = [_winapi.OpenProcess(_winapi.SYNCHRONIZE, False, int(pid)) for pid in pids]
    watcher = start(f"task watch {task} --json")
    watcher.line_with("state")
    watcher.stop_by(CTRL_C)

    node.kill()
    for process in processes:
        assert _winapi.WaitForSingleObject(process, 60_000) == _winapi.WAIT_OBJECT_0
        _winapi.CloseHandle(process)
    assert b"no node runs here" in gossamer("status", code=3)


def test_a_backup_of_a_running_node_is_private_and_restores(start: Start) -> None:
    start("up --no-discovery --data old").line_with("ready")
    gossamer("put", "drink", "tea")
    gossamer("backup", "saved", "--data", "old")
    gossamer("restore", "saved", "--data", "new")
    assert b"tea" in gossamer("export", "--data", "new")
    assert [how_to_hide(Path(name)) for name in ("saved", "new/node.key")] == [None, None]


def test_a_crew_stops_its_nodes_gracefully(start: Start) -> None:
    Path("crew.toml").write_text('[agents.shop]\nfile = "shop.py"\ncount = 2\n', encoding="utf-16")
    crew = start("run crew.toml --no-discovery --data crew")
    crew.line_with("ready:")
    crew.line_with("ready:")
    assert json.loads(gossamer("status", "--data", "crew", "--json"))["name"] == "shop-1"
    assert crew.stop_by(CTRL_C).count("stopping") == 2


def test_reload_stops_the_old_process_gracefully(start: Start) -> None:
    node = start("run shop.py --no-discovery --reload")
    node.line_with("ready")
    Path("shop.py").write_text(AGENT + "\n")
    node.line_with("stopping")
    node.line_with("ready")
    assert "stopping" in node.stop_by(CTRL_C)


@pytest.mark.parametrize("line", ["lock nightly -- cmd", "leader nightly -- cmd"])
def test_a_command_that_needs_unix_is_refused_in_one_line(line: str) -> None:
    (refusal,) = gossamer(*line.split(), code=2).splitlines()
    assert b"Windows" in refusal


def test_a_secret_that_goes_to_a_file_is_private() -> None:
    with Path("secret").open("wb") as file:
        subprocess.run([sys.executable, "-m", "gossamer", "secret"], stdout=file, check=True)
    assert how_to_hide(Path("secret")) is None


def test_a_reader_that_has_ended_is_no_error() -> None:
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing, "wb") as pipe:
        subprocess.run([sys.executable, "-m", "gossamer", "secret"], stdout=pipe, check=True)
