"""A Dask cluster with a machine or a caller of the previous release."""

import os
import subprocess
import sys

import pytest

from gossamer.pytest_plugin import RUN_VARIABLE
from tests.lan.lan import ROOT, lan_of
from tests.mesh.integrations.dask.lab import Lab, change_address

pytestmark = [pytest.mark.released, pytest.mark.previous, pytest.mark.lan, pytest.mark.timeout(600)]

# The previous release gets the packages on our path, but not the checkout.
PACKAGES = os.pathsep.join(path for path in os.environ.get("PYTHONPATH", "").split(os.pathsep) if path != str(ROOT))
VERSIONS = "import sys, distributed; print(sys.version_info[:2], distributed.__version__)"
SIZES = "{w.name[:2]: [w.nthreads, w.memory_limit, w.resources] for w in cluster.scheduler.workers.values()}"


@pytest.fixture
def lab(previous_python, tmp_path, monkeypatch):
    # The previous release cannot find nodes that keep to this test run. The namespaces isolate them.
    monkeypatch.delenv(RUN_VARIABLE)
    found = [
        subprocess.run([python, "-c", VERSIONS], capture_output=True, check=False).stdout
        for python in (previous_python, sys.executable)
    ]
    if not found[0] or found[0] != found[1]:
        pytest.skip("both releases need the same Python and Dask")
    with lan_of(3, tmp_path) as lan, Lab(lan) as lab:
        yield lab


def test_an_old_machine_has_the_same_workers_and_follows_its_caller(lab, previous_python):
    cores = min(2, len(os.sched_getaffinity(0)))
    lab.machine(lab.first, cores=cores, python=previous_python, PYTHONPATH=PACKAGES)
    lab.machine(lab.spare, cores=cores)
    secret_file = str(lab.lan.secret_file)

    bob = lab.caller("bob", secret_file=secret_file, memory_limit="1GiB")
    bob.evaluate(f"client.wait_for_workers({2 * cores})")
    sizes = bob.evaluate(SIZES)
    assert sizes["h1"] == sizes["h2"]
    assert sizes["h1"][1] == 1 << 30
    bob.kill()

    ann = lab.caller("ann", {"DASK_DISTRIBUTED__COMM__TIMEOUTS__TCP": "12s"}, secret_file=secret_file)
    ann.evaluate(f"client.wait_for_workers({2 * cores})")
    sizes = ann.evaluate(SIZES)
    assert sizes["h1"] == sizes["h2"]

    change_address(lab.desk, "10.77.0.99")
    assert ann.evaluate(f"run(lambda: items.Path.home().name, workers=['{lab.first.address}'])") == "h1"


def test_an_old_caller_gets_the_budget_of_a_new_machine(lab, previous_python):
    lab.machine(lab.spare, *lab.secret, "--set", "dask.memory_bytes_max=1GiB", "--set", "dask.resources=GPU=1")
    ann = lab.caller("ann", {"python": previous_python, "PYTHONPATH": PACKAGES}, secret_file=str(lab.lan.secret_file))
    assert ann.evaluate(SIZES) == {"h2": [1, 1 << 30, {"GPU": 1}]}
