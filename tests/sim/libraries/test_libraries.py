"""Well-known libraries run unchanged under drawn faults. Those that ``requirements.txt`` names are optional."""

import asyncio
import json
import os
import re
import subprocess
import sys
import time
from importlib.util import find_spec
from pathlib import Path

import pytest
import trustme

from gossamer.sim import World

ROOT = Path(__file__).parents[3]
NEEDS = {"flask": "flask", "redis": "fakeredis"} | {
    name: name for name in ("pysyncobj", "socketio", "sqlmodel", "openai")
}


@pytest.mark.parametrize("count", [pytest.param(4, marks=pytest.mark.slow), pytest.param(30, marks=pytest.mark.soak)])
@pytest.mark.parametrize("name", NEEDS)
def test_no_false_alarm_and_equal_traces_in_any_order_of_seeds(name, count, tmp_path):
    if find_spec(NEEDS[name]) is None:
        pytest.skip(f"{NEEDS[name]} is not installed")
    authority = trustme.CA()
    authority.issue_cert("server").private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    authority.cert_pem.write_to_path(tmp_path / "authority.pem")
    traces = []
    for hash_seed, seeds in ("1", range(count)), ("2", reversed(range(count))):
        command = [sys.executable, "-m", "tests.sim.libraries", name, *map(str, seeds)]
        variables = os.environ | {"PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)}
        done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
        assert (done.returncode, done.stderr) == (0, "")
        traces.append(json.loads(done.stdout))
    assert [trace for trace in traces[0].values() if not re.fullmatch("[0-9a-f]{32}", trace)] == []
    assert traces[0] == traces[1]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["authority.pem", "server.pem"]


def test_coverage_does_not_change_a_run_with_threads():
    def run():
        with World(1) as world:
            world.run_in(world.host("app"), asyncio.to_thread(lambda: time.sleep(0.01)))
            return world.now

    # The configuration of this project would measure all later child processes too.
    plain, measuring = run(), pytest.importorskip("coverage").Coverage(data_file=None, config_file=False)
    with measuring.collect():
        assert run() == plain


def test_a_program_that_asks_for_uvloop_gets_the_simulated_loop():
    uvloop = pytest.importorskip("uvloop")
    with World() as world:
        host = world.host("app", lambda: uvloop.run(asyncio.sleep(3600)))
        world.run_until(lambda: host.exit_code == 0, within=3700)
