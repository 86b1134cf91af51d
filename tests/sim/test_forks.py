"""Each seed of a user's scenario runs in a forked child: in the commands, and with ``pytest --sim-fork``."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="seeds are forked only on Linux")

FILES = {
    "site-packages/registry.py": "starts = []\nprint('import', file=open(__file__ + '.log', 'a'), flush=True)",
    "site-packages/framework.py": "",
    "site-packages/add_on/__init__.py": "from . import part\nimport framework",
    "site-packages/add_on/part.py": "",
    "app.py": """
import time, add_on, framework, registry
assert add_on.framework is framework and add_on.part and not registry.starts
registry.starts.append(b"x" * 5_000_000)
time.sleep(100)
""",
    "test_app.py": """
import os, resource, signal, time, pytest
from gossamer.sim import scenario

def note(text):
    with open("notes", "a") as file:
        print(text, file=file)

@pytest.fixture(scope="module", autouse=True)
def shared():
    yield
    note("teardown")

def test_before():
    pass

@scenario
def test_crash(world):
    world.host("app", "app.py", share=["registry"]).crash()
    note(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024)

@scenario
def test_broken(world):
    if world.seed.value == 2:
        os.kill(os.getpid(), signal.SIGKILL)
    host = world.host("app")
    world.host("bystander").kill()
    host.kill()
    assert host.alive or world.seed.value == 0

def test_after():
    note("after")

def ticking():
    open("data", "w").close()
    while True:
        time.sleep(1)

@scenario
def endless(world):
    world.host("app", ticking)
    world.run_for(1)
    print(os.getpid(), flush=True)
    world.run_for(1e12)
""",
}
SWARM = [sys.executable, "-m", "gossamer", "sim", "swarm", "--jobs=1", "--check=0"]


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    for name, text in FILES.items():
        file = tmp_path / ("" if "/" in name else "project") / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    (tmp_path / "tmp").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site-packages"))
    monkeypatch.setenv("TMPDIR", str(tmp_path / "tmp"))


def output_of(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False).stdout


@pytest.mark.timeout(2400)
@pytest.mark.parametrize("seeds", [6, pytest.param(500, marks=pytest.mark.slow)])
def test_seeds_share_imports_but_neither_state_nor_memory(seeds):
    assert json.loads(output_of(*SWARM, "test_app.py::crash", f"--seeds={seeds}", "--json"))["broken"] == []
    sizes_mb = [int(line) for line in Path("notes").read_text().split()]
    assert len(sizes_mb) == seeds and max(sizes_mb) - sizes_mb[1] < 10
    assert Path("../site-packages/registry.py.log").read_text().count("import") == 2  # the first child, and the parent


def test_a_swarm_survives_a_dead_child_and_reports_the_shrunk_first_failure():
    summary = json.loads(
        output_of(*SWARM, "test_app.py::broken", "--seeds=4", "--keep-going", "--report=r.html", "--json")
    )
    assert [(result["seed"], "Killed" in result["broke"]) for result in summary["broken"]] == [
        (1, False),
        (2, True),
        (3, False),
    ]
    assert json.loads(Path("broken-1.replay.json").read_text())["left_out"] == ["kill"]
    assert summary["replay"] in Path("r.html").read_text()


def test_an_interrupted_swarm_leaves_no_process_and_no_file():
    with subprocess.Popen([*SWARM, "test_app.py::endless"], stdout=subprocess.PIPE, start_new_session=True) as command:
        child = int(command.stdout.readline())
        assert [*Path("../tmp").iterdir()]
        os.killpg(command.pid, signal.SIGINT)
        assert command.wait() == 130
    assert not Path(f"/proc/{child}").exists()
    assert not [*Path("../tmp").iterdir()]


def test_a_swarm_ends_if_its_workers_miss_sigterm():
    """That happens by chance if the signal arrives just before a worker's wait begins."""
    Path("test_deaf.py").write_text("""
import signal
from gossamer.sim import scenario

signal.signal(signal.SIGTERM, signal.SIG_IGN)

@scenario
def fails(world):
    raise AssertionError
""")
    summary = json.loads(output_of(*SWARM, "test_deaf.py", "--seeds=1000", "--json"))
    assert [result["seed"] for result in summary["broken"]] == [0]


@pytest.mark.parametrize("moment", ["before", "after_in_parent"])
def test_a_worker_that_is_stopped_during_a_fork_exits(moment):
    program = f"""
import os, signal, time
from gossamer.sim.base.forks import exit_with_child, run_forked
signal.signal(signal.SIGTERM, exit_with_child)
os.register_at_fork({moment}=lambda: signal.raise_signal(signal.SIGTERM))
print("forking")
run_forked(lambda: time.sleep(1000))
print("survived")
"""
    assert output_of(sys.executable, "-c", program) == "forking\n"


def test_a_stopped_worker_kills_a_child_that_has_missed_the_signal():
    program = """
import os, signal, time
from gossamer.sim.base import forks
forks.CLEAN_UP_S = 0.1
signal.signal(signal.SIGTERM, forks.exit_with_child)
def work():
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    print("deaf", flush=True)
    os.kill(os.getppid(), signal.SIGTERM)
    time.sleep(1000)
    print("survived")
forks.run_forked(work)
"""
    assert output_of(sys.executable, "-c", program) == "deaf\n"


def test_pytest_reports_forked_seeds_and_keeps_the_fixtures_of_other_tests():
    printed = output_of(sys.executable, "-m", "pytest", "--sim-fork")
    assert "2 failed, 6 passed" in printed
    assert "assert host.alive or" in printed and "without a result: Killed" in printed
    assert "replay: gossamer sim run test_app.py::broken --seed 1" in printed
    assert "with the number of seeds: crash 3" in printed
    assert Path("notes").read_text().split()[3:] == ["after", "teardown"]
