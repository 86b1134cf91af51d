"""One cell creates a cluster, and its item prints. The line appears under that cell."""

import atexit
import os
import subprocess
import sys
import time
from pathlib import Path

from jupyter_client.manager import run_kernel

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


CELLS = [
    "from gossamer.dask import MeshCluster\n"
    "cluster = MeshCluster(secret_file='mesh.secret')\nclient = cluster.get_client()"
    "\nclient.submit(print, 'hello').result()\nclient.close()\ncluster.close()",
    "pass",
]
start_machine("tower")
outputs = []
with run_kernel(startup_timeout=120) as kernel:
    for cell in CELLS:
        outputs.append([])  # the hook gets only the messages of this cell
        kernel.execute_interactive(cell, output_hook=lambda sent: outputs[-1].append(sent["content"].get("text", "")))
finish(None if "[tower] hello" in "".join(outputs[0]) else f"the line is not under its cell: {outputs}")
