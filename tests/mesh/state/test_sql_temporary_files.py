"""The temporary files of a statement, on a real small volume."""

import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from gossamer.mesh.state.disk.temporary_space import TemporarySpace
from gossamer.transport.base import SECOND
from tests.lan.test_kills import small_disk as small_disk

pytestmark = pytest.mark.posix

# SQLite reads its folder once, so this needs a process. It writes little between two callbacks, on any machine.
PROGRAM = """
import os, shutil, pathlib
from gossamer import InvalidValue, Node

def count(select, rows):
    numbers = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows})"
    wide = "SELECT printf('%400d', i) AS t FROM n WHERE i % 20 = 0"
    try:
        print(len(node.sql(f"{numbers}, wide AS ({wide}) {select}")))
    except InvalidValue as error:
        print(str(error).split(" filled")[0])

volume = pathlib.Path(os.environ["SQLITE_TMPDIR"])
with Node(listen="127.0.0.1:0", discovery=False) as node:
    count("SELECT t FROM wide ORDER BY t", 300_000)
    count("SELECT t FROM wide ORDER BY t", -1)
    count("SELECT count(DISTINCT t) FROM wide", -1)
    (volume / "other").write_bytes(bytes(shutil.disk_usage(volume).free))
    count("SELECT t FROM wide ORDER BY t LIMIT 3", 300_000)
"""


@pytest.mark.slow
def test_only_a_statement_that_would_fill_the_volume_is_interrupted(small_disk):
    environment = os.environ | {"SQLITE_TMPDIR": str(small_disk)}
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], env=environment, text=True)
    interrupted = "the statement was interrupted before its temporary files"
    assert printed.splitlines() == ["15000", interrupted, interrupted, "3"]


def test_only_the_thread_that_takes_the_space_is_blamed(small_disk, monkeypatch):
    monkeypatch.setenv("SQLITE_TMPDIR", str(small_disk))
    with ThreadPoolExecutor(1) as pool:
        watches = [TemporarySpace(0), pool.submit(TemporarySpace, 0).result()]
        assert [watch.is_running_out(SECOND) for watch in watches] == [False, False]
        (small_disk / "sorted").write_bytes(bytes(shutil.disk_usage(small_disk).free - (1 << 20)))
        assert [watch.is_running_out(2 * SECOND) for watch in watches] == [True, False]
