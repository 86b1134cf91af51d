"""The processes of one simulated host share a data directory, as real ones do."""

import sys
from pathlib import Path

import pytest

from gossamer.sim import World

APP = """
import multiprocessing, os, signal, time
from dataclasses import dataclass
from gossamer import Client

@dataclass
class Total:
    count: int = 0

def table():
    return Client(data="notes", node=True, secret="the secret of these workers").blocking().table("totals", Total)

def host(ready):
    totals = table()
    totals["all"] = Total()
    ready.set()
    time.sleep(1000)

def count():
    totals = table()
    for _ in range(10):
        with totals.edit("all") as total:
            time.sleep(0.05)
            total.count += 1

if __name__ == "__main__":
    context = multiprocessing.get_context("spawn")
    ready = context.Event()
    first = context.Process(target=host, args=(ready,))
    first.start()
    ready.wait()
    workers = [context.Process(target=count) for _ in range(2)]
    for worker in workers:
        worker.start()
    time.sleep(0.5)
    first.kill()
    for worker in workers:
        worker.join()
    print([worker.exitcode for worker in workers], table()["all"].count)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="children are simulated as on Linux")
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in (1, 2))])
def test_every_edit_of_two_workers_counts_although_the_host_is_killed(seed, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("app.py").write_text(APP)
    with World(seed) as world:
        web = world.host("web", "app.py")
        world.run_until(lambda: web.exit_code is not None, within=120)
    assert capsys.readouterr().out == "[0, 0] 20\n"
