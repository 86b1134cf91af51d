"""Two machines have the same name. Each prints a line, and lacks a file of the caller.

Right: their lines differ, and the traceback of the error names its machine."""

import atexit
import io
import os
import subprocess
import sys
import time
import traceback
from pathlib import Path

from gossamer.dask import MeshCluster

os.environ |= {"HOME": os.getcwd(), "XDG_STATE_HOME": os.path.abspath("state")}
Path("mesh.secret").write_text(os.urandom(16).hex())
processes = []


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


start_machine("first")
start_machine("second")
sys.stderr = io.StringIO()
with MeshCluster(secret_file="mesh.secret") as cluster, cluster.get_client() as client:
    client.wait_for_workers(2)
    client.run(print, "hello")
    error = client.submit(open, "mesh.secret").exception()
lines = {line for line in sys.stderr.getvalue().splitlines() if line.endswith("hello")}
is_named = "tower" in "".join(traceback.format_exception_only(error))
finish(None if len(lines) == 2 and is_named else f"no machine can be told from {lines} and {error!r}")
