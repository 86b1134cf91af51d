"""Seeds on executors: the results are those of this process, whatever becomes of a worker."""

from __future__ import annotations

import os
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path
from typing import Any

import pytest

from gossamer.sim import World, scenario
from gossamer.sim.tools.swarm import Result, SeedBatch, run_in_subprocess, swarm

STORIES = Path(__file__).with_name("toy_scenarios.py")
NAME = f"{STORIES}::breaks-sometimes"
SEEDS = range(16)


@scenario
def ends_its_process(world: World) -> None:
    """With seed 2 a bug in C, or the kernel when memory is short, ends the process."""
    if world.seed.value == 2:
        os._exit(3)


class Failing(Executor):
    """An executor that loses every third batch, and takes no more after ``most``."""

    def __init__(self, most: int) -> None:
        self.taken, self._most = 0, most

    def submit(self, work: Any, /, *args: Any, **options: Any) -> Future[Any]:
        if self.taken == self._most:
            raise BrokenProcessPool("a process in the process pool was terminated abruptly")
        self.taken += 1
        future: Future[Any] = Future()
        if self.taken % 3 == 0:
            future.set_exception(BrokenProcessPool("a process in the process pool was terminated abruptly"))
        else:
            future.set_result(work(*args, **options))
        return future


@pytest.fixture(scope="module")
def alone() -> list[Result]:
    """What this process finds."""
    found = list(swarm(NAME, SEEDS))
    assert 0 < sum(bool(each.broke) for each in found) < len(found)
    return found


@pytest.mark.slow
def test_threads_that_start_processes_find_the_same(alone: list[Result]) -> None:
    with ThreadPoolExecutor(1) as executor:
        assert list(swarm(NAME, SEEDS, executor=executor)) == alone


@pytest.mark.slow
def test_a_lost_batch_is_tried_again_and_a_broken_executor_replaced(alone: list[Result]) -> None:
    executor = Failing(most=4)
    assert list(swarm(NAME, SEEDS, executor=executor)) == alone
    assert executor.taken == 4


@pytest.mark.slow
def test_a_seed_that_ends_its_process_breaks_and_the_others_run() -> None:
    with ThreadPoolExecutor(1) as executor:
        results = list(swarm(f"{__file__}::ends-its-process", range(4), executor=executor))
    assert [each.seed for each in results] == [0, 1, 2, 3]
    (broken,) = [each for each in results if each.broke]
    assert broken.seed == 2 and broken.where == "process ended" and "--seed 2" in broken.replay
    assert "exit code 3" in broken.broke


def test_a_worker_without_the_file_says_so(tmp_path: Path) -> None:
    from gossamer.sim.scenario import UnknownScenario

    with pytest.raises(UnknownScenario, match="no file"):
        run_in_subprocess(SeedBatch(str(tmp_path / "missing.py"), (1,), 0.0))
