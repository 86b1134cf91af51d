"""A process that helps: what it answers is what the function returns, and without one the function is called here."""

from __future__ import annotations

import mmap
import os
import sys
import threading
from functools import partial
from pathlib import Path

import pytest

from gossamer.transport.runtime.file_spool import MEMORY_BYTES_MAX, FileSpool
from gossamer.transport.runtime.worker_process import WorkerProcess, is_python
from tests.transport.sockets import WAIT_S


def process_of(*numbers: int) -> tuple[int, int]:
    """Where it runs, and something of its own."""
    return os.getpid(), sum(numbers)


def pause() -> None:
    threading.Event().wait(WAIT_S)


def refuse() -> None:
    raise KeyError("mine")


def echo(*views: memoryview) -> tuple[int, list[bool], tuple[memoryview, ...]]:
    return os.getpid(), [isinstance(view.obj, mmap.mmap) for view in views], views


def test_large_views_are_in_files_at_both_ends(tmp_path: Path) -> None:
    helper = WorkerProcess()
    helper.spool = partial(FileSpool, str(tmp_path))
    values = (b"", os.urandom(MEMORY_BYTES_MAX + 1), b"small")
    process, were_mapped, back = helper.call(echo, *map(memoryview, values))
    assert process != os.getpid() and back == values
    assert were_mapped == echo(*back)[1] == [False, True, False]


def test_it_calls_in_another_process() -> None:
    process, total = WorkerProcess().call(process_of, 3, 4)
    assert total == 7 and process != os.getpid()


@pytest.mark.parametrize(
    "executable", ["", "/usr/bin/uwsgi", "/nowhere/python3", pytest.param("/bin/false", marks=pytest.mark.posix)]
)
def test_where_no_python_can_be_started_it_calls_here(executable: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", executable)
    if executable == "/bin/false":  # it starts, and has no answer
        monkeypatch.setattr("gossamer.transport.runtime.worker_process.is_python", lambda _: True)
    assert WorkerProcess().call(process_of, 1) == (os.getpid(), 1)


def test_what_the_function_raises_is_raised() -> None:
    with pytest.raises(KeyError, match="mine"):
        WorkerProcess().call(refuse)


def test_the_end_of_the_node_ends_it() -> None:
    helper = WorkerProcess()
    outcome: list[BaseException] = []

    def call() -> None:
        try:
            helper.call(pause)
        except InterruptedError as ended:
            outcome.append(ended)

    thread = threading.Thread(target=call)
    thread.start()
    helper.end()
    thread.join(WAIT_S)
    assert outcome


def test_a_server_with_a_python_in_it_is_none() -> None:
    assert is_python("/usr/bin/python3.12") and is_python("C:/Python/Python.exe")
    assert not is_python(None) and not is_python("/usr/sbin/apache2")
