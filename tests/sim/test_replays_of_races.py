"""The replay of a thread race fails for as long as the race is there, whatever is printed around it."""

import importlib
import json
import linecache
import sys
from itertools import islice
from pathlib import Path
from random import Random

import pytest

from gossamer.sim import Plan
from gossamer.sim.scenario import find
from tests.sim.test_edited_replays import with_added_lines

SHOP = """import threading, time
stock = {"tea": 1}
def buy():
    time.sleep(1)
    if stock.get("tea"):
        stock["tea"] -= 1
        assert stock["tea"] == 0, "sold twice"
for _ in range(2):
    threading.Thread(target=buy).start()
"""
TEST = """from gossamer.sim import scenario
@scenario
def shop(world):
    world.host("shop", "shop.py")
    world.run_for(2)
"""
SEEDS_OF_0_8 = [0, 13, 17, 36]  # those below 40 with which that release has found the race


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    Path("check.py").write_text(TEST)
    Path("shop.py").write_text(SHOP)


def finds(count):
    outcomes = map(find("check.py").run, range(200))
    plans = [Plan.decode(outcome.plan().encode()) for outcome in islice(filter(lambda run: run.error, outcomes), count)]
    assert len(plans) == count
    return plans


def replayed(plan, source):
    Path("shop.py").write_text(source)
    importlib.invalidate_caches()
    return find("check.py").run(plan.seed, plan=plan)


def test_added_lines_hide_no_race():
    for plan in finds(4):
        assert replayed(plan, SHOP).broke == plan.broke
        for seed in range(10):
            edited = with_added_lines(SHOP, Random(seed))
            assert "sold twice" in str(replayed(plan, edited).error), edited


def test_a_run_is_the_same_whether_or_not_python_has_cached_its_source():
    (plan,) = finds(1)
    warm = find("check.py").run(plan.seed)
    linecache.clearcache()
    assert find("check.py").run(plan.seed).broke == warm.broke


def test_a_replay_says_so_if_the_lines_of_its_switches_are_gone():
    (plan,) = finds(1)
    outcome = replayed(plan, "import time\ntime.sleep(1)\n")
    assert outcome.error is None
    assert "preemption did not strike" in outcome.explain()


def test_a_file_of_format_1_keeps_its_switches_also_when_it_is_saved_again():
    for seed in SEEDS_OF_0_8:
        fields = {"format": "gossamer replay 1", "scenario": "check.py::shop", "seed": seed, "nodes": ["shop"]}
        outcome = replayed(Plan.decode(json.dumps(fields)), SHOP)
        assert "sold twice" in str(outcome.error)
        assert replayed(Plan.decode(outcome.plan().encode()), SHOP).broke == outcome.broke
