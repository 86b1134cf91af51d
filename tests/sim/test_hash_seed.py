"""A program that loops over a set has one trace for a seed, and its replays have the hash seed of their recording."""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from gossamer.sim import Plan, swarm
from gossamer.sim.base.plan import BadReplay

pytestmark = pytest.mark.usefixtures("project")

PEERS = """
import socket, time
from gossamer.sim import scenario

PEERS = [f"peer{number}" for number in range(12)]

def greet():
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        for peer in set(PEERS):
            sock.sendto(b"hello", (peer, 9000))
            time.sleep(0.1)

@scenario
def holds(world):
    for peer in PEERS:
        world.host(peer)
    world.host("app", greet)
    world.run_for(2)

@scenario(seeds=[0])
def test_fails(world):
    holds.function(world)
    raise AssertionError(world.trace_hash)

def test_with_the_fixture(world):
    assert False
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    Path("test_peers.py").write_text(PEERS)


def python(*arguments, **variables):
    command = [sys.executable, *arguments]
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False)


def sim(*arguments, flags=(), **variables):
    return python(*flags, "-m", "gossamer", "sim", *arguments, **variables)


def trace(**options):
    return json.loads(sim("run", "test_peers.py::holds", "--json", **options).stdout)["trace_hash"]


@pytest.mark.slow
def test_the_command_fixes_the_hash_seed_unless_one_is_set():
    assert trace() == trace(PYTHONHASHSEED="0") == trace(flags=["-E"])
    assert trace() != trace(PYTHONHASHSEED="7") == trace(PYTHONHASHSEED="7", flags=["-I"])


@pytest.mark.slow
def test_a_replay_and_its_shrinking_take_the_hash_seed_of_the_file():
    failed = sim("run", "test_peers.py::fails", "--save", "run.json", PYTHONHASHSEED="7")
    assert "replay: PYTHONHASHSEED=7 gossamer sim run" in failed.stderr.replace("$env:", "").replace("7;", "7")
    assert "the same run to the byte" in sim("replay", "run.json").stdout
    assert sim("shrink", "run.json", "--out", "small.json", "--runs", "2", PYTHONHASHSEED="8").returncode == 0
    assert json.loads(Path("small.json").read_text())["hash_seed"] == 7
    assert "the same run to the byte" in sim("replay", "small.json").stdout


@pytest.mark.slow
@pytest.mark.posix
def test_pytest_has_the_same_trace_and_its_commands_have_the_hash_seed():
    printed = python("-m", "pytest", "test_peers.py", PYTHONHASHSEED="7").stdout
    assert "replay: PYTHONHASHSEED=7 gossamer sim run test_peers.py::fails --seed 0" in printed
    assert "replay: PYTHONHASHSEED=7 pytest test_peers.py::test_with_the_fixture --sim-seed 0" in printed
    broke = json.loads(sim("run", "test_peers.py::fails", "--json", PYTHONHASHSEED="7").stdout)["broke"]
    assert f"AssertionError: {broke.partition('AssertionError: ')[2].split()[0]}\n" in printed

    Path("conftest.py").write_text("import os\nos.environ['PYTHONHASHSEED'] = '0'")  # too late to have an effect
    assert "random hash seed" not in printed
    printed = python("-m", "pytest", "test_peers.py").stdout
    assert "replay: gossamer sim run" in printed
    assert printed.count("random hash seed") == 1


@pytest.mark.slow
def test_the_checks_of_determinism_pass_a_loop_over_a_set():
    checked = sim("check-determinism", "test_peers.py::holds")
    assert checked.returncode == 0
    assert "pytest repeats this run only with PYTHONHASHSEED=0" in checked.stdout
    (result,) = swarm("test_peers.py::holds", [0], share=1.0)
    assert result.checked and not result.broke


@pytest.mark.slow
def test_the_hash_seed_of_an_executor_does_not_matter(monkeypatch):
    hashes = set()
    for of_worker in ("7", "8"):
        monkeypatch.setenv("PYTHONHASHSEED", of_worker)
        with ThreadPoolExecutor(1) as pool:
            hashes |= {result.trace_hash for result in swarm("test_peers.py::holds", [0], executor=pool)}
    assert len(hashes) == 1


@pytest.mark.parametrize("value", [-1, 1 << 32, "random", 1.5, True])
def test_a_file_with_an_invalid_hash_seed_is_refused(value):
    with pytest.raises(BadReplay, match="hash_seed must be an integer"):
        Plan.decode(json.dumps({**json.loads(Plan().encode()), "hash_seed": value}))
