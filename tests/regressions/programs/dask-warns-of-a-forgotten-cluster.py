"""A notebook's cell creates its cluster a second time.

Right: a warning says that the first one is still open."""

import atexit
import logging
import os
import subprocess
import sys
import time
from pathlib import Path

from gossamer.dask import MeshCluster

os.environ |= {"HOME": os.getcwd(), "XDG_STATE_HOME": os.path.abspath("state")}
Path("mesh.secret").write_text(os.urandom(16).hex())
processes = []
warnings = []
handler = logging.Handler()
handler.emit = lambda record: warnings.append(record.getMessage())
logging.getLogger("gossamer.dask").addHandler(handler)


def start_machine(folder, name="tower", prefix=(), **variables):
    """It has one core, and so one worker."""
    command = [*prefix, "taskset", "-c", str(min(os.sched_getaffinity(0))), sys.executable, "-m", "gossamer"]
    command += ["run", "gossamer.dask", name, "--secret-file", "mesh.secret", "--data", folder]
    log = Path(f"{folder}.log")
    with log.open("w") as file:
        processes.append(subprocess.Popen(command, env=os.environ | variables, stdout=file, stderr=file))
    while "ready:" not in log.read_text():
        assert processes[-1].poll() is None, log.read_text()
        time.sleep(0.1)


@atexit.register
def stop_processes():
    for process in processes:
        process.kill()


def finish(problem=None):
    stop_processes()
    if problem:
        print(problem, file=sys.__stderr__, flush=True)
    os._exit(1 if problem else 0)


start_machine("tower")
for _ in range(2):
    cluster = MeshCluster(secret_file="mesh.secret")
    client = cluster.get_client()
finish(None if any("still open" in text for text in warnings) else f"no warning: {warnings}")
