"""The pool of a swarm answers each item and leaves no process, whatever becomes of its workers."""

import multiprocessing
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path
from random import Random

import pytest

from gossamer.sim.base.forks import ChildDied
from gossamer.sim.tools import worker_pool
from gossamer.sim.tools.worker_pool import WorkerPool


def perform(item):
    action, number = item
    if action == "exit":
        os._exit(number)
    if action == "raise":
        raise KeyError(number)
    if action == "wait":
        time.sleep(1e6)
    if isinstance(action, Path):
        (action / str(number)).touch()
    return number, os.getpid()


def prepare_nothing():
    pass


def ignore_sigterm():
    signal.signal(signal.SIGTERM, signal.SIG_IGN)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 20))])
def test_each_item_is_answered_in_order_until_the_caller_stops(seed):
    random = Random(seed)
    items = [(random.choice(["return", "return", "exit"]), number) for number in range(6)]
    wanted = items[: random.randint(3, len(items))]
    items_per_worker = random.choice([1, 2, None])
    others = set(multiprocessing.active_children())

    with WorkerPool(perform, prepare_nothing, random.randint(1, 3), items_per_worker) as pool:
        answers = list(zip(wanted, pool.map([*items, ("wait", 0)]), strict=False))

    assert set(multiprocessing.active_children()) <= others
    assert len(answers) == len(wanted)
    workers = Counter()
    for (action, number), answer in answers:
        if action == "exit":
            assert isinstance(answer, ChildDied) and str(answer).endswith(f"exit code {number}")
        else:
            assert answer[0] == number
            workers[answer[1]] += 1
    assert all(count <= (items_per_worker or len(items)) for count in workers.values())


def test_an_error_is_raised_after_the_earlier_results_with_the_workers_traceback():
    with WorkerPool(perform, prepare_nothing, 2, None) as pool:
        answers = pool.map([("return", 0), ("raise", 1)])
        assert next(answers)[0] == 0
        with pytest.raises(KeyError) as raised:
            next(answers)
    assert "in perform" in str(raised.value.__cause__)


def test_a_busy_worker_that_ignores_sigterm_is_killed(monkeypatch):
    monkeypatch.setattr(worker_pool, "EXIT_S", 0.1)
    with WorkerPool(perform, ignore_sigterm, 1, None) as pool:
        _, pid = next(pool.map([("return", 0), ("wait", 1)]))
    assert pid not in [process.pid for process in multiprocessing.active_children()]
    assert has_ended(pid)


def has_ended(pid):
    if os.name != "posix":
        return True  # on Windows, ``kill`` cannot probe a process
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    return False


def wait_for_files(folder, count):
    deadline = time.monotonic() + 120  # only a pool that has stopped takes that long
    while (done := len([*folder.iterdir()])) < count:
        assert time.monotonic() < deadline, f"{done} of {count} items have run"
        time.sleep(0.01)


@pytest.mark.parametrize("items_per_worker", [2, None])
def test_workers_continue_while_the_caller_is_busy_elsewhere(items_per_worker, tmp_path, monkeypatch):
    with WorkerPool(perform, prepare_nothing, 2, items_per_worker) as pool:
        answers = pool.map([(tmp_path, number) for number in range(8)])
        next(answers)
        with monkeypatch.context() as patch:
            patch.setattr(sys, "path", [])  # a simulated host has its own, which no new worker may inherit
            wait_for_files(tmp_path, 8)
        assert [number for number, _ in answers] == [*range(1, 8)]


def test_workers_run_only_a_bounded_way_ahead(tmp_path):
    ahead = worker_pool.AHEAD_MAX
    with WorkerPool(perform, prepare_nothing, 1, None) as pool:
        answers = pool.map([(tmp_path, number) for number in range(3 * ahead)])
        for taken in range(1, 20):
            next(answers)
            wait_for_files(tmp_path, taken + ahead)
    assert len([*tmp_path.iterdir()]) == taken + ahead


def test_a_program_that_abandons_its_pool_exits_and_leaves_no_worker():
    program = """from tests.sim.test_worker_pool import *
pool = WorkerPool(perform, prepare_nothing, 1, None).__enter__()
print(next(pool.map([("return", 0), ("wait", 1)]))[1])
"""
    root = Path(__file__).parents[2]
    assert has_ended(int(subprocess.check_output([sys.executable, "-c", program], cwd=root)))
