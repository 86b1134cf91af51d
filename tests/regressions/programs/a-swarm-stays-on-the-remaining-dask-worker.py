"""If a Dask cluster loses one of two workers, the seeds still run on the cluster."""

import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from distributed import Client, Event, LocalCluster

WORKERS = 2
SCENARIO = """
import os
from gossamer.sim import scenario

PLACE = os.environ["PLACE"]

@scenario
def placed(world):
    assert PLACE == "cluster"
"""


def start(command, place):
    variables = {**os.environ, "PLACE": place}
    process = subprocess.Popen([sys.executable, "-m", *command.split()], env=variables, stdout=subprocess.PIPE)
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


Path("placed.py").write_text(SCENARIO)
cluster = LocalCluster(n_workers=0, host="127.0.0.1", dashboard_address="127.0.0.1:0")
with cluster, Client(cluster) as client, ExitStack() as stack:
    address = cluster.scheduler_address
    options = "--nthreads 1 --no-nanny --host 127.0.0.1 --no-dashboard --dashboard-address 127.0.0.1:0"
    workers = [start(f"dask worker {address} {options}", "cluster") for _ in range(WORKERS)]
    client.wait_for_workers(WORKERS)
    # The workers are kept busy, so that the seeds still wait when one is killed.
    blockers = [client.submit(lambda: Event("go").wait(), workers=[name], pure=False) for name in client.nthreads()]
    swarm = start(f"gossamer sim swarm placed.py --dask {address} --seeds 2 --check 0 --json", "local")
    while len(cluster.scheduler.tasks) <= len(blockers) and swarm.poll() is None:
        time.sleep(0.1)
    workers[0].kill()
    while len(client.nthreads()) == WORKERS:
        time.sleep(0.1)
    Event("go").set()
    report = json.loads(swarm.communicate(timeout=60)[0])
    assert (report["seeds"], report["broken"]) == (2, []), report
