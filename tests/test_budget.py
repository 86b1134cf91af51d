"""``--seconds-each`` gives each test the same time, and the commit chooses the cases and seeds."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.budget import NEW_SEEDS

# Each case takes a second on the budget's clock, and logs its parameters.
CONFTEST = """
import os
from tests import budget
from tests.conftest import pytest_addoption, pytest_collection_modifyitems

def pytest_configure(config):
    if config.option.seconds_each is not None:
        clock = lambda: config.clock
        config.pluginmanager.register(budget.Budget(config.option.seconds_each, os.environ["COMMIT"], clock))
    config.clock = 0
"""
CASES = """
import os, pytest

@pytest.fixture
def log(request, tmp_path):
    assert not any(tmp_path.iterdir()), "each case has new fixtures"
    (tmp_path / "used").touch()
    request.config.clock += 1
    def write(value):
        with open(f"{request.function.__name__}.log", "a") as file:
            print(value, file=file)
    return write

@pytest.mark.soak
@pytest.mark.parametrize("seed", range(3))
def test_property(seed, log):
    log(seed)
    assert str(seed) != os.environ.get("FAILS")

@pytest.mark.soak
@pytest.mark.parametrize("seeds", [range(5000)])
def test_ranges(seeds, log):
    log(len(seeds))

@pytest.mark.soak
@pytest.mark.fixed_seeds
@pytest.mark.parametrize("seed", range(3))
def test_fixed(seed, log):
    log(seed)

@pytest.mark.soak
@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.xfail(strict=True))])
def test_known_fault(seed, log):
    log(seed)
    assert seed != 1

@pytest.mark.parametrize("size", range(50))
def test_many_cases(size, log):
    log(size)
"""


@pytest.fixture
def run(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_cases.py").write_text(CASES)

    def run(*words, **variables):
        for log in tmp_path.glob("*.log"):
            log.unlink()
        variables |= {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        command = [sys.executable, "-m", "pytest", "-q", "-p", "xdist", *words]
        done = subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True)
        return done, {log.stem: [*map(int, log.read_text().split())] for log in tmp_path.glob("*.log")}

    return run


def test_each_test_uses_its_time_and_the_commit_chooses_how(run):
    done, ran = run("--seconds-each", "10", COMMIT="one")
    assert done.returncode == 0, done.stdout
    assert len({*ran["test_property"]}) == 10
    assert {seed for seed in ran["test_property"] if seed not in NEW_SEEDS} == {0, 1, 2}
    assert ran["test_ranges"] == [10] * 10
    assert sorted(ran["test_fixed"]) == [0, 1, 2]
    assert ran["test_known_fault"].count(1) == 1
    assert len({*ran["test_many_cases"]}) == 10

    _, with_workers = run("--seconds-each", "10", "--numprocesses", "2", COMMIT="one")
    assert with_workers == ran
    _, other = run("--seconds-each", "10", COMMIT="two")
    assert {*other["test_property"]} & {*ran["test_property"]} == {0, 1, 2}
    assert other["test_many_cases"] != ran["test_many_cases"]


def test_a_failure_ends_its_test_and_prints_the_command_that_repeats_it(run):
    _, ran = run("--seconds-each", "10", "-k", "test_property", COMMIT="one")
    *before, seed = ran["test_property"][:8]
    done, ran = run("--seconds-each", "10", "--numprocesses", "1", COMMIT="one", FAILS=str(seed))
    assert done.returncode == 1
    assert ran["test_property"] == [*before, seed]

    (command,) = [line for line in done.stdout.splitlines() if line.startswith("repeat: pytest ")]
    done, ran = run(*shlex.split(command)[2:], FAILS=str(seed))
    assert (done.returncode, ran) == (1, {"test_property": [seed]})
