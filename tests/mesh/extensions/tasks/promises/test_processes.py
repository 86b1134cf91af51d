"""The promises of tasks on real processes, with plain functions. ``GOSSAMER_SEED`` draws the faults of the soak."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.lan.lan import Lan, Loopback, lan_of
from tests.mesh.extensions.tasks.promises.laws import report
from tests.mesh.extensions.tasks.promises.processes import Driver

FAULTS = (
    ("kill", 2.0),
    ("freeze", 5.0),
    ("cut", 8.0),
    ("kill", 15.0),
    ("freeze", 12.0),
    ("cut", 60.0),
    ("freeze", 40.0),
)


@pytest.mark.slow
def test_a_kill_a_freeze_and_a_scale_down(tmp_path: Path) -> None:
    with Loopback(4, tmp_path) as group, Driver(group) as driver:
        driver.submit(6)
        with driver.killed(driver.busy_host()):
            driver.submit(2)
        driver.submit(4)
        with driver.frozen(host := driver.busy_host()):
            driver.until_down(host)
        driver.until_submitted()
        driver.scale_down(2)
        found = driver.finish()
    assert not found, report(found)


def endure(lan: Lan, tasks: int, faults: tuple[tuple[str, float], ...]) -> None:
    """Tasks are submitted just before each fault, and in the middle of it. In the end all but two nodes stop."""
    with Driver(lan, int(os.environ.get("GOSSAMER_SEED", "0"))) as driver:
        batch = tasks // (2 * len(faults) + 1)
        for kind, seconds in faults:
            driver.submit(batch)
            host = driver.busy_host()
            side = {host, *driver.rng.sample(driver.hosts, driver.rng.randrange(len(driver.hosts) // 2))}
            with (
                driver.cut_off([*side]) if kind == "cut" else (driver.killed if kind == "kill" else driver.frozen)(host)
            ):
                driver.run_for(seconds / 2)
                driver.submit(batch)
                driver.run_for(seconds / 2)
        driver.submit(tasks - driver.submitted)
        driver.until_submitted()
        driver.run_for(5.0)
        # The hand-over takes about a minute of CPU time, and all nodes may share one core.
        driver.scale_down(2, restarts_max=20)
        found = driver.finish()
    assert not found, report(found)


@pytest.mark.soak
@pytest.mark.lan
@pytest.mark.timeout(3600)
def test_a_thousand_tasks_on_ten_nodes(tmp_path: Path) -> None:
    with lan_of(10, tmp_path) as lan:
        endure(lan, 1000, 2 * FAULTS)
