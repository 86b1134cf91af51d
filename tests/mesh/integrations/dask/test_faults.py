"""A grid search gives the result of a local one, whatever happens to its machines and its caller meanwhile."""

import json
import os
import signal
import time
from contextlib import suppress
from importlib.util import find_spec
from random import Random

import pytest

from tests.lan.lan import lan_of
from tests.mesh.integrations.dask.lab import Lab, change_address, cut_power, processes_on, until, write_files

pytestmark = [
    pytest.mark.lan,
    pytest.mark.posix,
    pytest.mark.slow,
    pytest.mark.skipif(not all(map(find_spec, ("distributed", "sklearn"))), reason="needs Dask and scikit-learn"),
]

FITS = 60
SEARCH = """
import json, os, sys, time
import dask, joblib
from gossamer.dask import MeshCluster
from sklearn.datasets import load_digits
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC

FOLDER, TIMEOUT, SECRET_FILE = sys.argv[1:]

def gated_score(model, images, digits):
    "The test raises the gate, so the search cannot end before its last fault."
    while len(os.listdir(f"{FOLDER}/scored")) >= len(os.listdir(f"{FOLDER}/gate")):
        time.sleep(0.1)
    time.sleep(0.1)
    open(f"{FOLDER}/scored/{os.getpid()}-{time.time_ns()}", "w").close()
    return model.score(images, digits)

def search(**options):
    grid = {"C": [0.1, 0.3, 1, 3], "gamma": [0.0001, 0.001, 0.01]}
    found = GridSearchCV(SVC(), grid, error_score="raise", **options).fit(images, digits)
    scores = [found.cv_results_[f"split{split}_test_score"].tolist() for split in range(5)]
    print(json.dumps([found.best_params_, scores]), flush=True)

images, digits = (part[:300] for part in load_digits(return_X_y=True))
search()
dask.config.set({"distributed.comm.timeouts.tcp": TIMEOUT, "distributed.comm.timeouts.connect": TIMEOUT})
with MeshCluster(secret_file=SECRET_FILE) as cluster, cluster.get_client(), joblib.parallel_config(backend="dask"):
    cluster.wait_for_workers(2)
    search(scoring=gated_score, n_jobs=-1)
"""


def signal_all(host, number):
    for pid in processes_on(host):
        with suppress(ProcessLookupError):
            os.kill(pid, number)


@pytest.mark.soak
@pytest.mark.large
@pytest.mark.timeout(1500)
@pytest.mark.parametrize("seed", range(20))
def test_a_grid_search_survives_kills_sleeps_and_new_addresses(tmp_path, seed):
    rng = Random(seed)
    timeout_s = rng.choice([12, 12, 30])  # the last is Dask's default
    scored = tmp_path / "scored"
    gate = tmp_path / "gate"
    scored.mkdir()
    gate.mkdir()
    write_files(tmp_path, {"job/search.py": SEARCH})

    def count_fits():
        return len([*scored.iterdir()])

    def allow(count):
        for number in range(count):
            (gate / str(number)).touch()

    def kill(host):
        lan.split([host])  # no peer learns of it by a closed connection
        cut_power(host)
        until(lambda: not processes_on(host))
        lan.heal()
        lab.machine(host)

    def sleep(host):
        lan.split([host])
        signal_all(host, signal.SIGSTOP)
        time.sleep(rng.uniform(2, 1.5 * timeout_s))
        signal_all(host, signal.SIGCONT)
        lan.heal()

    def move(host):
        change_address(host, f"10.77.0.{host.number + 101}", offline_s=rng.choice([0, 0, 1.5 * timeout_s]))

    with lan_of(3, tmp_path) as lan, Lab(lan) as lab:
        machines = [lab.first, lab.spare]
        for host in lan.hosts if rng.random() < 0.4 else machines:
            lab.machine(host)
        faults = [(kill, rng.choice(machines)), (sleep, rng.choice(lan.hosts)), (move, rng.choice(machines))]
        faults.append((move, lab.desk))
        rng.shuffle(faults)

        caller = lab.python(lab.desk, tmp_path / "job/search.py", tmp_path, f"{timeout_s}s", lan.secret_file)
        local = json.loads(caller.stdout.readline())
        for moment, (fault, host) in zip(sorted(rng.sample(range(1, FITS - 10), 4)), faults, strict=True):
            allow(moment + 5)
            until(lambda moment=moment: count_fits() >= moment or caller.poll() is not None, within_s=300)
            time.sleep(rng.random() / 2)
            assert caller.poll() is None, caller.said()
            print(f"after {count_fits()} fits: {fault.__name__} {host.name}")
            fault(host)
        allow(10 * FITS)
        assert caller.wait(600) == 0, caller.said()
        assert json.loads(caller.stdout.readline()) == local
        assert "allow incoming" not in caller.said(), "no host has a firewall"
