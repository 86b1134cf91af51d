"""A directory that clients have shared opens in 0.7, and a ``gossamer up`` of 0.7 can be its host."""

import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from gossamer import AnswerLost
from tests.lan.lan import NEVER_S, eventually
from tests.mesh.shared_folder.test_one_process import Note, shared

pytestmark = [pytest.mark.released, pytest.mark.previous, pytest.mark.posix]

READER = """
from gossamer import Node

with Node(data="data", discovery=False, listen="127.0.0.1:0") as node:
    print(node.space().value)
"""


def test_it_opens_a_directory_with_receipts(previous_python, tmp_path):
    with shared(tmp_path / "data") as client:
        notes = client.table("notes", Note)
        notes.defaults({"a": Note("tea")})
        with notes.edit("a") as note:
            note.views += 1
    for arguments, output in [
        (["-c", READER], "{'notes': {'a': {'title': 'tea', 'views': 1}}}"),
        (["-m", "gossamer", "check", "--data", "data"], ""),
    ]:
        done = subprocess.run([previous_python, *arguments], cwd=tmp_path, capture_output=True, text=True, check=True)
        assert output in done.stdout and done.stderr == ""


def test_it_hosts_and_a_write_that_it_has_not_answered_raises(previous_python, tmp_path):
    command = [previous_python, "-m", "gossamer", "up", "--data", "data", "--no-discovery", "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, cwd=tmp_path) as host, ThreadPoolExecutor(1) as pool:
        try:
            eventually((tmp_path / "data/control.sock").exists, NEVER_S)
            with shared(tmp_path / "data") as client:
                notes = client.table("notes", Note)
                notes.update({"a": Note("tea"), "b": Note("milk")})
                with notes.edit("a") as note:
                    note.views += 1
                assert notes.pop("b") == Note("milk")
                with pytest.raises(ValueError, match="upgrade"):
                    notes.clear()

                host.send_signal(signal.SIGSTOP)
                write = pool.submit(notes.add, Note("unanswered"))
                assert isinstance(write.exception(), AnswerLost)
                host.kill()
                assert notes == {"a": Note("tea", 1)}
        finally:
            host.kill()
