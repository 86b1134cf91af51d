"""``gossamer sim swarm --dask`` on a real cluster, whose scheduler and workers are processes on loopback."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.lan.lan import NEVER_S
from tests.mesh.cli.nodes import until
from tests.services import HOST, free_port
from tests.sim.test_storms import RESTARTS

pytestmark = [pytest.mark.slow, pytest.mark.posix]

SEEDS = 8
HELD = 3  # not the first of its batch, so a finished seed is lost with it

# Every seed fails, since the command lists only those. The first run of one seed blocks until the test releases it.
SCENARIO = f"""
import os
from pathlib import Path
from gossamer.sim import scenario

HERE = Path(__file__).parent
WORKER = os.getppid()

@scenario
def fails(world):
    seed = world.seed.value
    with open(HERE / "ledger", "a") as ledger:
        ledger.write(f"{{seed}} {{WORKER}}\\n")
    if seed == {HELD} and not (HERE / "held").exists():
        with open(HERE / "gate") as gate:
            (HERE / "held").touch()
            gate.read()
    assert False, f"the square is {{seed * seed}}."
"""


class Cluster:
    """No nanny restarts a worker, as when its machine has failed."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._folder = folder
        self._stack = stack
        port = free_port()
        self.address = f"{HOST}:{port}"
        self.scheduler = self._dask("scheduler", "--port", str(port))
        self.workers: dict[int, subprocess.Popen[str]] = {}

    def add_workers(self, count: int) -> None:
        from distributed import Client

        for _ in range(count):
            worker = self._dask("worker", self.address, "--nthreads", "1", "--no-nanny")
            self.workers[worker.pid] = worker
        with Client(self.address, timeout=NEVER_S, set_as_default=False) as client:
            client.wait_for_workers(count, timeout=NEVER_S)

    def start(self, *command: str, **options: Any) -> subprocess.Popen[str]:
        variables = {**os.environ, "HOME": str(self._folder), "TMPDIR": str(self._folder)}
        process = subprocess.Popen(
            [sys.executable, "-m", *command], cwd=self._folder, env=variables, text=True, **options
        )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def _dask(self, *command: str) -> subprocess.Popen[str]:
        return self.start("dask", *command, "--host", HOST, "--no-dashboard", "--dashboard-address", f"{HOST}:0")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    pytest.importorskip("distributed", reason="needs gossamer[dask]")
    with ExitStack() as stack:
        yield Cluster(tmp_path, stack)


def workers_of(seed: int, folder: Path) -> list[int]:
    """Return the pid of the worker for each run of a seed."""
    runs = [line.split() for line in (folder / "ledger").read_text().splitlines()]
    return [int(worker) for ran, worker in runs if int(ran) == seed]


@pytest.mark.parametrize(("workers", "victim"), [(2, "worker"), (1, "worker"), (1, "scheduler")])
def test_each_seed_is_reported_once_after_a_kill(cluster: Cluster, tmp_path: Path, workers: int, victim: str) -> None:
    cluster.add_workers(workers)
    (tmp_path / "squares.py").write_text(SCENARIO)
    os.mkfifo(tmp_path / "gate")
    command = f"gossamer sim swarm squares.py --dask {cluster.address} --seeds {SEEDS} --keep-going --json"
    command += " --jobs 1 --check 0"  # two batches of two seeds at a time, and no second runs

    with (tmp_path / "gate").open("r+b", buffering=0):
        swarm = cluster.start(*command.split(), stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        until(lambda: (tmp_path / "held").exists() or swarm.poll() is not None)
        assert swarm.poll() is None, swarm.communicate()
        (busy,) = workers_of(HELD, tmp_path)
        killed = cluster.workers[busy] if victim == "worker" else cluster.scheduler
        killed.kill()
        killed.wait()
    printed, errors = swarm.communicate()

    assert swarm.returncode == 1
    assert "Traceback" not in errors, errors
    report = json.loads(printed)
    assert report["seeds"] == SEEDS
    assert [result["seed"] for result in report["broken"]] == list(range(SEEDS))
    for seed, result in enumerate(report["broken"]):
        assert f"the square is {seed * seed}." in result["broke"]
    (successor,) = cluster.workers.keys() - {busy} or [swarm.pid]
    assert workers_of(HELD, tmp_path) == [busy, successor]


def test_the_first_failure_ends_the_swarm_quietly(cluster: Cluster, tmp_path: Path) -> None:
    cluster.add_workers(1)
    (tmp_path / "squares.py").write_text(SCENARIO)
    (tmp_path / "held").touch()
    command = f"gossamer sim swarm squares.py --dask {cluster.address} --seeds {SEEDS} --json"
    swarm = cluster.start(*command.split(), stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    printed, errors = swarm.communicate()
    assert [result["seed"] for result in json.loads(printed)["broken"]] == [0]
    assert "Traceback" not in errors, errors


def test_the_workers_run_storms(cluster: Cluster, tmp_path: Path) -> None:
    cluster.add_workers(1)
    (tmp_path / "restarts.py").write_text(RESTARTS)

    def failures(*options: str) -> list[dict[str, Any]]:
        command = f"gossamer sim swarm restarts.py --storm --seeds {SEEDS} --jobs 1 --keep-going --json"
        swarm = cluster.start(*command.split(), *options, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        printed, errors = swarm.communicate()
        assert swarm.returncode == 1, errors
        return list(json.loads(printed)["broken"])

    on_dask = failures("--dask", cluster.address)
    assert on_dask == failures()
    assert all("restarts.py::restarts+storm" in failure["replay"] for failure in on_dask)
