"""The process around a command: its signals, and output that cannot be written."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import termios
import time
from pathlib import Path

import pytest

from gossamer.mesh.cli.__main__ import run
from tests.mesh.cli.test_up import ROOT, WAIT_S, gossamer, home, process, up

__all__ = ["home"]  # a fixture


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="this system has no disk that is always full")
@pytest.mark.parametrize(
    "command", ["secret", "--help", "", "--version", "completion bash", "sim list", "sim run calm"]
)
def test_output_on_a_full_disk_is_one_line_on_standard_error(command: str, home: dict[str, str]) -> None:
    with Path("/dev/full").open("w") as full:
        done = subprocess.run(
            [sys.executable, "-m", "gossamer", *command.split()], env=home, stdout=full, stderr=subprocess.PIPE,
            text=True, timeout=WAIT_S, check=False,
        )  # fmt: skip
    assert done.returncode == 1
    assert done.stderr.startswith("gossamer: standard output cannot be written: No space left on device")
    assert len(done.stderr.splitlines()) == 1


def test_a_reader_that_has_enough_is_no_failure(home: dict[str, str]) -> None:
    read_end, write_end = os.pipe()
    os.close(read_end)
    done = subprocess.run(
        [sys.executable, "-m", "gossamer", "secret"], env=home, stdout=write_end, stderr=subprocess.PIPE,
        timeout=WAIT_S, check=False,
    )  # fmt: skip
    os.close(write_end)
    assert (done.returncode, done.stderr) == (0, b"")


def test_a_command_without_any_output_runs(home: dict[str, str]) -> None:
    done = subprocess.run(
        f"{sys.executable} -m gossamer secret >&- 2>&-", shell=True, env=home, timeout=WAIT_S, check=False
    )
    assert done.returncode == 0


@pytest.mark.slow
def test_a_character_that_the_output_lacks_is_escaped(home: dict[str, str]) -> None:
    in_ascii = {**home, "PYTHONIOENCODING": "ascii"}
    with up(home, "ann"):
        assert gossamer(home, "put", "city", "東京").returncode == 0
        assert process(in_ascii, "get", "city").stdout == "\\u6771\\u4eac\n"
    assert "\\u2014 start one: gossamer up" in process(in_ascii, "members").stderr
    assert process(in_ascii, "sim", "list").returncode == 0


def test_ctrl_c_is_neither_done_nor_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("gossamer.mesh.cli.commands.identity.new_secret", interrupted)
    assert run(["secret"]) == 130


def test_process_1_of_a_container_can_be_ended_from_the_first_moment(home: dict[str, str]) -> None:
    """The kernel ignores signals for it that it has no handler for, so there has to be one."""
    program = (
        "import os, signal; own = os.getpid(); os.getpid = lambda: 1\n"
        "import gossamer.mesh.cli.__main__ as cli\n"
        "cli.run = lambda: os.kill(own, signal.SIGTERM)\n"
        "cli.main()"
    )
    done = subprocess.run([sys.executable, "-c", program], env=home, cwd=ROOT, timeout=WAIT_S, check=False)
    assert done.returncode == 128 + signal.SIGTERM


def test_a_node_lives_and_ends_though_its_terminal_is_stopped(home: dict[str, str]) -> None:
    """Ctrl-S, and then whatever it has to say."""
    screen, terminal = os.openpty()
    termios.tcflow(terminal, termios.TCOOFF)
    node = subprocess.Popen(
        [sys.executable, "-m", "gossamer", "up", "ann", "--no-discovery"], env=home, stdin=subprocess.DEVNULL,
        stdout=terminal, stderr=terminal,
    )  # fmt: skip
    until = time.monotonic() + WAIT_S
    while gossamer(home, "incr", "hits").returncode:
        assert time.monotonic() < until and node.poll() is None
    assert gossamer(home, "send", "ann", "hello").returncode == 0
    assert gossamer(home, "leave").returncode == 0
    assert node.wait(WAIT_S) == 0
    os.close(terminal)
    os.close(screen)
