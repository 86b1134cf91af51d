"""The transactions of a directory's processes equal a serial run, although holders of the turn and hosts are killed.

``GOSSAMER_KILLS`` is the number of real kills (4; a release does a hundred), and ``GOSSAMER_SEED`` draws them.
"""

import json
import os
import shutil
import subprocess
import sys

import pytest

from gossamer.sim import World
from tests.mesh.shared_folder import bank_app
from tests.services import free_port

KILLS = int(os.environ.get("GOSSAMER_KILLS", "4"))
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 30))]


def check_serial(outcome):
    """Replay the stored transfers one by one: each must have read what the earlier ones have left."""
    stored = outcome["transfers"]
    balances = dict.fromkeys(bank_app.NAMES, bank_app.OPENING_BALANCE)
    visits = 0
    for number, transfer in enumerate(sorted(stored.values(), key=lambda it: it["number"]), 1):
        source, target = transfer["source"], transfer["target"]
        assert transfer["number"] == number
        assert transfer["balances"] == [balances[source], balances[target]]
        assert transfer["total"] == sum(balances.values())
        first, last = transfer["visits"]
        assert visits <= first == last, "a plain write came inside a transaction"
        visits = last
        balances[source] -= transfer["amount"]
        balances[target] += transfer["amount"]
    assert outcome["balances"] == balances

    events = outcome["events"]
    committed = {event[1]: event[2] for event in events if event[0] == "committed"}
    assert committed
    assert {label: stored.get(label) for label in committed} == committed
    assert not stored.keys() & {event[1] for event in events if event[0] == "failed"}
    assert events.count(["visited"]) <= outcome["visits"] <= events.count(["visiting"])


@pytest.mark.posix
def test_real_processes_are_serializable_through_kills(tmp_path):
    arguments = ["fork", os.environ.get("GOSSAMER_SEED", "0"), str(KILLS), str(free_port())]
    shutil.copy(bank_app.__file__, tmp_path)
    command = [sys.executable, "bank_app.py", *arguments]
    ended = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, check=True)
    check_serial(json.loads(ended.stdout))


@pytest.mark.skipif(sys.platform != "linux", reason="children are simulated as on Linux")
@pytest.mark.parametrize("seed", SEEDS)
def test_simulated_processes_are_serializable_through_kills(seed, tmp_path, monkeypatch, capsys):
    shutil.copy(bank_app.__file__, tmp_path)
    monkeypatch.chdir(tmp_path)
    with World(seed) as world:
        bank = world.host("bank", "bank_app.py", args=["spawn", str(seed), "4", "7000"])
        world.run_until(lambda: bank.exit_code is not None, within=120)
    check_serial(json.loads(capsys.readouterr().out))
