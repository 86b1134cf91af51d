"""The machines that hold the large argument of a joblib loop fail, and another one joins.

Right: the loop ends with all results."""

import atexit
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

import joblib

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


class Data:
    def __sizeof__(self):
        return 1_000_000


def work(data, number, folder):
    Path(folder, "started").touch()
    while not Path(folder, "released").exists():
        time.sleep(0.1)
    return number


def replace_machines():
    while not Path("started").exists():
        time.sleep(0.1)
    stop_processes()
    while cluster.scheduler.workers:
        time.sleep(0.1)
    Path("released").touch()
    start_machine("third")
    time.sleep(90)
    finish("the loop hangs")


start_machine("first")
start_machine("second")
data = Data()
with MeshCluster(secret_file="mesh.secret") as cluster, cluster.get_client() as client:
    client.wait_for_workers(2)
    threading.Thread(target=replace_machines, daemon=True).start()
    try:
        with joblib.parallel_config(backend="dask"):
            numbers = joblib.Parallel(2)(joblib.delayed(work)(data, number, os.getcwd()) for number in range(8))
    except BaseException as error:
        finish(f"the loop ended with {error!r}")
finish(None if numbers == [*range(8)] else f"wrong results: {numbers}")
