"""A machine's output begins with its name alone, and an error of an item has the class and the text of a local one."""

import atexit
import io
import os
import subprocess
import sys
import time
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
start_machine("second", name="laptop")
sys.stderr = io.StringIO()
with MeshCluster(secret_file="mesh.secret") as cluster, cluster.get_client() as client:
    client.wait_for_workers(2)
    client.run(print, "hello")
    error = client.submit(open, "absent.csv").exception()
lines = {line for line in sys.stderr.getvalue().splitlines() if line.endswith("hello")}
is_same = type(error) is FileNotFoundError and str(error) == "[Errno 2] No such file or directory: 'absent.csv'"
finish(None if lines == {"[tower] hello", "[laptop] hello"} and is_same else f"changed: {lines}, {error!r}")
