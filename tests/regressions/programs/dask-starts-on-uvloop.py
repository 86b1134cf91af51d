"""A machine has uvloop, which the extras ``all`` and ``speed`` install. It runs ``gossamer run gossamer.dask``, as in
the README.

Right: a cluster starts, and runs an item."""

import atexit
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

from gossamer.dask import MeshCluster

os.environ |= {"HOME": os.getcwd(), "XDG_STATE_HOME": os.path.abspath("state")}
Path("mesh.secret").write_text(os.urandom(16).hex())


def finish(problem=None):
    machine.kill()
    if problem:
        print(problem, file=sys.stderr, flush=True)
    os._exit(1 if problem else 0)


def watch_log():
    """On 0.7 the caller would wait for 120 s."""
    while "ValueError" not in Path("tower.log").read_text():
        time.sleep(0.2)
    finish("no worker starts, and only the machine's log says why")


command = [sys.executable, "-m", "gossamer", "run", "gossamer.dask", "--secret-file", "mesh.secret", "--data", "tower"]
with open("tower.log", "w") as log:
    machine = subprocess.Popen(command, stdout=log, stderr=log)
atexit.register(machine.kill)
threading.Thread(target=watch_log, daemon=True).start()
while "ready:" not in Path("tower.log").read_text():
    assert machine.poll() is None, Path("tower.log").read_text()
    time.sleep(0.1)
with MeshCluster(secret_file="mesh.secret") as cluster, cluster.get_client() as client:
    assert client.submit(abs, -1).result() == 1
finish()
