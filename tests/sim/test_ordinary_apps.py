"""Programs that were written for real machines run in the simulator as they are."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import trustme

ROOT = Path(__file__).parents[2]
NODE = """
import socket, sys, time
from gossamer import Node
with Node(secret={secret}, data="state") as node:
    print("hello from", socket.gethostname(), *sys.argv[1:])
"""


@pytest.fixture
def folder(tmp_path):
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    (tmp_path / "visits.py").write_text(re.search(r"(# visits\.py\n.*?)```", readme, re.S)[1])
    (tmp_path / "mesh.secret").write_text("the secret of this test")
    authority = trustme.CA()
    authority.issue_cert("back").private_key_and_cert_chain_pem.write_to_path(tmp_path / "back.pem")
    authority.cert_pem.write_to_path(tmp_path / "back.pem", append=True)
    return tmp_path


def python(folder, *args, **variables):
    command = [sys.executable, *map(str, args)]
    return subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("count", [pytest.param(3, marks=pytest.mark.slow), pytest.param(30, marks=pytest.mark.soak)])
@pytest.mark.parametrize("name", ["visits", "web", "https"])
def test_two_processes_give_equal_traces(folder, name, count):
    traces = []
    for hash_seed, seeds in ("1", range(count)), ("2", reversed(range(count))):
        done = python(folder, ROOT / "tests/sim/hosted/scenarios.py", name, *seeds, PYTHONHASHSEED=hash_seed)
        assert done.returncode == 0, done.stderr
        assert "Exception ignored" not in done.stderr
        traces.append(json.loads(done.stdout.splitlines()[-1]))
    assert traces[0] == traces[1]
    assert len(set(traces[0].values())) == count


def sim(folder, *args):
    return python(folder, "-m", "gossamer", "sim", *args)


@pytest.mark.slow
def test_sim_app_passes_a_script_that_never_stops_writing(folder):
    writes = "    while True: node.counter('ticks').increment(); time.sleep(0.5)"
    (folder / "ticks.py").write_text(NODE.format(secret="'the secret of this test'") + writes)
    done = sim(folder, "app", "ticks.py", "--seeds", 2, "--jobs", 1, "--json")
    assert (done.returncode, done.stderr) == (0, "")
    assert json.loads(done.stdout)["sometimes"]["replicas were compared"] == 2


@pytest.mark.slow
def test_sim_app_reduces_an_error_to_its_fault_and_writes_the_report(folder):
    bug = (
        "    seen = node.set('s'); assert node.name not in seen, 'started twice'; seen.add(node.name); time.sleep(999)"
    )
    (folder / "twice.py").write_text(NODE.format(secret="'the secret of this test'") + bug)
    done = sim(folder, "app", "twice.py", "--jobs", 1, "--", "--colour", "a, b")
    assert done.returncode == 1
    assert "started twice" in done.stderr and "twice.py:6" in done.stderr
    assert "to 1 fault, 1 node" in done.stdout
    (report,), (replay,) = folder.glob("*.html"), folder.glob("*.replay.json")
    assert "--colour a, b" in report.read_text(encoding="utf-8")
    assert "the same run to the byte" in sim(folder, "replay", replay).stdout


@pytest.mark.slow
def test_sim_app_reports_replicas_that_differ(folder):
    (folder / "alone.py").write_text(NODE.format(secret=None) + "    node.counter('n').increment(); time.sleep(999)")
    done = sim(folder, "app", "alone.py", "--nodes", 2, "--jobs", 1, "--seconds", 1)
    assert done.returncode == 1
    assert "replicas differ" in done.stderr and "secret?" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--isolated",)])
def test_sim_app_writes_no_real_file(folder, options):
    (folder / "output.py").write_text("import pathlib, time; pathlib.Path('out.txt').write_text('x'); time.sleep(999)")
    done = sim(folder, "app", "output.py", "--seeds", 1, "--jobs", 1, "--seconds", 1, *options)
    assert done.returncode == 0, done.stderr
    assert not (folder / "out.txt").exists()


def test_the_option_for_shared_files_names_the_upgrade_step(folder):
    (folder / "idle.py").touch()
    done = sim(folder, "app", "idle.py", "--shared-files")
    assert done.returncode == 2
    assert "removed in 0.9" in done.stderr
