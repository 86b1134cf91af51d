"""Programs with children print on a simulated host what they print on Linux, and repeat their trace."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim.children.running import PROGRAMS, simulate

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the oracle is Linux")

NAMES = sorted(path.stem for path in PROGRAMS.glob("*.py"))
ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("name", NAMES)
def test_a_program_prints_what_it_prints_on_linux(name, tmp_path, tmp_path_factory, monkeypatch):
    real = subprocess.check_output(
        [sys.executable, PROGRAMS / f"{name}.py"], cwd=tmp_path_factory.mktemp("real"), text=True
    )
    monkeypatch.chdir(tmp_path)
    for seed in range(4):
        assert simulate(name, seed)[0] == real


def test_a_seed_gives_the_same_trace_under_pytest_and_in_two_other_processes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    here = [simulate(name, seed=1)[1] for name in NAMES]
    for hash_seed, order in (("1", 1), ("2", -1)):
        variables = os.environ | {"PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)}
        command = [sys.executable, "-m", "tests.sim.children", *NAMES[::order]]
        assert subprocess.check_output(command, env=variables, text=True).splitlines() == here[::order]


@pytest.mark.parametrize("name", ["commands", "descriptors", "pools"])
def test_a_run_leaves_no_real_descriptor_open(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    simulate(name, seed=0)
    before = {*Path("/proc/self/fd").iterdir()}
    simulate(name, seed=0)
    assert {*Path("/proc/self/fd").iterdir()} <= before
