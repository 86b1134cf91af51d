"""The smallest takeover between real processes, which runs on every system."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.mesh.shared_folder.ledger_app import Entry, open_client
from tests.test_docs import ROOT

HOST = """
import sys
from tests.mesh.shared_folder import ledger_app as app

app.client.blocking().table("totals", app.Entry).update({"edits": app.Entry(), "batches": app.Entry()})
print(flush=True)
for _ in range(10):
    app.write("host")
print(flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("end", ["kill", "communicate"])
def test_edits_of_both_processes_count_across_the_end_of_the_host(end, tmp_path):
    options = {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": str(ROOT)}, "stdin": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", HOST], stdout=subprocess.PIPE, **options) as host:
        host.stdout.readline()
        with open_client(tmp_path / "data") as client, ThreadPoolExecutor(1) as pool:
            totals = client.table("totals", Entry)
            ended = pool.submit(lambda: (host.stdout.readline(), getattr(host, end)(), host.wait()))
            edits = 0
            is_last = False
            while not is_last:
                is_last = ended.done()
                with totals.edit("edits") as total:
                    total.plain += 1
                edits += 1
            assert totals["edits"].plain == 10 + edits
    assert not os.path.lexists(tmp_path / "data" / "control.sock")
