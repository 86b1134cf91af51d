"""A fork never happens while another thread is inside SQLite."""

import os
import threading
from contextlib import closing

import pytest

from gossamer.mesh.state.disk import fork_gate
from gossamer.mesh.state.disk.read_only import ReadOnlyDatabase
from gossamer.mesh.state.disk.sqlite import SqliteStorage


@pytest.mark.posix
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_fork_waits_for_a_commit_and_its_child_reads_it(tmp_path, monkeypatch):
    monkeypatch.setattr(fork_gate, "WAIT_S", 600.0)
    is_inside = threading.Event()
    is_forking = threading.Event()
    os.register_at_fork(before=is_forking.set)
    with closing(SqliteStorage(str(tmp_path))) as storage:

        def read_and_commit():
            with storage.reader():
                is_inside.set()
                is_forking.wait()
                threading.Event().wait(0.1)  # a fork that did not wait would have happened by now
                storage.commit([("t", b"key", b"value")])

        writer = threading.Thread(target=read_and_commit, daemon=True)
        writer.start()
        is_inside.wait()
        pid = os.fork()
        if not pid:
            os._exit(0 if ReadOnlyDatabase(tmp_path).get("t", b"key") == b"value" else 1)
        assert os.waitpid(pid, 0)[1] == 0
        writer.join()
        assert storage.get("t", b"key") == b"value"
