"""The guard ends a command and all that it has started. Each process holds a pipe, which ends with the last one."""

from __future__ import annotations

import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from gossamer.transport.system import guard

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets a process adopt daemons")

NEVER_S = 3600.0
STUBBORN = "trap '' TERM; (setsid sleep 3600 &); sleep 3600 & echo began; "


@contextmanager
def guarded(*command: str, notice_s: float = 0.01) -> Iterator[tuple[subprocess.Popen[str], socket.socket]]:
    ours, theirs = socket.socketpair()
    settings = map(str, (theirs.fileno(), time.monotonic() + 2 * NEVER_S, notice_s))
    words = [sys.executable, "-I", "-S", guard.__file__, *settings, *command]
    with theirs:
        process = subprocess.Popen(
            words, pass_fds=[theirs.fileno()], stdout=subprocess.PIPE, text=True, process_group=0
        )
    with process, ours:
        yield process, ours


@pytest.mark.parametrize(
    ("cause", "code", "said"), [("deadline", 137, b"late\n"), ("parent", 137, b""), ("exit", 7, b"")]
)
def test_no_descendant_remains_although_it_ignores_sigterm(cause: str, code: int, said: bytes) -> None:
    with guarded("sh", "-c", STUBBORN + ("exit 7" if cause == "exit" else "wait")) as (process, parent):
        assert process.stdout.readline() == "began\n"
        if cause == "deadline":
            parent.sendall(f"until {time.monotonic()}\n".encode())
        elif cause == "parent":
            parent.shutdown(socket.SHUT_WR)
        assert (process.stdout.read(), process.wait(), parent.recv(100)) == ("", code, said)


@pytest.mark.parametrize(("message", "code"), [("until {near}", 5), (f"signal {signal.SIGUSR1:d}", 6)])
def test_a_command_gets_its_signals_and_a_notice(message: str, code: int) -> None:
    script = "trap 'exit 5' TERM; trap 'exit 6' USR1; sh -c 'echo began; exec sleep 3600' & wait"
    with guarded("sh", "-c", script, notice_s=NEVER_S) as (process, parent):
        assert process.stdout.readline() == "began\n"
        parent.sendall(message.format(near=time.monotonic() + NEVER_S).encode() + b"\n")
        assert (process.stdout.read(), process.wait()) == ("", code)


@pytest.mark.parametrize(("command", "code"), [("no such program", 127), ("/", 126)])
def test_a_command_that_cannot_start_has_the_exit_code_of_a_shell(command: str, code: int) -> None:
    with guarded(command) as (process, parent):
        assert process.wait() == code and parent.recv(100).startswith(b"failed ")
