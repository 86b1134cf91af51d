"""Twenty items share one array of 16 MB. It is pickled far fewer than twenty times, and Dask does not warn."""

import atexit
import os
import subprocess
import sys
import time
from pathlib import Path
from warnings import catch_warnings

import joblib
import numpy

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
    pickled = 0

    def __init__(self, array):
        self.array = array

    def __sizeof__(self):
        return self.array.nbytes

    def __reduce__(self):
        Data.pickled += 1
        return Data, (self.array,)


start_machine("first")
start_machine("second")
data = Data(numpy.ones(2_000_000))
with MeshCluster(secret_file="mesh.secret") as cluster, cluster.get_client() as client:
    client.wait_for_workers(2)
    with (
        joblib.parallel_config(backend="dask"),
        catch_warnings(record=True, action="always", category=UserWarning) as caught,
    ):
        sums = joblib.Parallel(2)(joblib.delayed(lambda d, n: d.array.sum() + n)(data, n) for n in range(20))
assert sums == [2_000_000 + n for n in range(20)]
finish(f"pickled {Data.pickled} times; {caught}" if Data.pickled > 9 or caught else None)
