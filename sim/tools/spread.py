"""Runs seeds on any executor with the interface of ``concurrent.futures``, such as a Dask cluster.

Each batch runs in a Python process of its own, which the worker starts: so a worker may have many threads and any past,
and a seed that crashes its process crashes no worker. A batch that was lost is tried once more on this machine; a seed
that ended its process twice is reported as broken.
"""

from __future__ import annotations

import json
import logging
import os
import signal
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from sim.base.errors import SimError
from sim.scenario import Scenario, UnknownScenario, find
from sim.tools.swarm import Result, run_batch

BATCH = 100  # seeds per process at most: its start takes as long as a hundred short runs
PROGRAM = "import sys; from sim.tools.spread import main; main(*sys.argv[1:])"


class Batch(NamedTuple):
    """Seeds that one process runs, in order."""

    name: str
    seeds: tuple[int, ...]
    share: float  # of them is checked for determinism


class Answer(NamedTuple):
    """What one process came to: results of its first seeds, and why there are no more. ``spelled`` is what the scenario
    is called there."""

    spelled: str
    results: list[Result]
    lost: str


def main(file: str, name: str, share: str, *seeds: str) -> None:
    """What the process does: says what the scenario is called, and then a line for each seed as soon as it is known."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the one who waits
    logging.getLogger("gossamer").addHandler(logging.NullHandler())
    with Path(file).open("w", encoding="utf-8") as out:
        try:
            print(json.dumps(find(name).spelled), file=out, flush=True)
        except UnknownScenario as wrong:
            print(json.dumps({"unknown": str(wrong)}), file=out)
            return
        for result in run_batch(name, [int(each) for each in seeds], float(share)):
            print(json.dumps(result), file=out, flush=True)


def run(batch: Batch) -> Answer:
    """What a worker does. Raises ``SimError`` when the scenario is not there."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "results"
        done = subprocess.run(
            [sys.executable, "-c", PROGRAM, str(file), batch.name, str(batch.share), *map(str, batch.seeds)],
            env={**os.environ, "PYTHONPATH": os.pathsep.join(each or "." for each in sys.path)},
            stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, check=False,
        )  # fmt: skip
        text = file.read_text(encoding="utf-8") if file.exists() else ""
    spelled, *lines = [json.loads(line) for line in text.splitlines(keepends=True) if line.endswith("\n")] or [""]
    if isinstance(spelled, dict):
        raise UnknownScenario(spelled["unknown"])
    results = [Result._make([*plain, tuple(map(tuple, marks)), tuple(warned)]) for *plain, marks, warned in lines]
    lost = "" if len(results) == len(batch.seeds) else done.stderr.strip()[-500:] or f"exit code {done.returncode}"
    return Answer(spelled, results, lost)


class Spread:
    """Runs batches on ``executor``, ``at_once`` of them ahead of the one that is waited for."""

    def __init__(self, executor: Executor, told: Scenario, at_once: int) -> None:
        self._executor, self._told, self._at_once = executor, told, at_once
        self._here = ThreadPoolExecutor(os.cpu_count() or 1)  # for batches that were lost
        self._is_broken = False  # the executor takes no more

    def results(self, name: str, seeds: Sequence[int], share: float) -> Iterator[Result]:
        """Of each seed, in order."""
        size = max(1, min(BATCH, len(seeds) // (4 * self._at_once)))
        todo = deque(Batch(name, tuple(seeds[at : at + size]), share) for at in range(0, len(seeds), size))
        under_way: deque[tuple[Batch, Future[Answer]]] = deque()
        try:
            while todo or under_way:
                while todo and len(under_way) < 2 * self._at_once:
                    batch = todo.popleft()
                    under_way.append((batch, self._submit(batch)))
                yield from self._finish(*under_way.popleft())
        finally:
            for _, future in under_way:
                future.cancel()
            self._here.shutdown(wait=False, cancel_futures=True)

    def _submit(self, batch: Batch) -> Future[Answer]:
        if not self._is_broken:
            try:
                return self._executor.submit(run, batch)
            except RuntimeError:  # as a pool says whose process was killed: it never recovers
                self._is_broken = True
        return self._here.submit(run, batch)

    def _finish(self, batch: Batch, future: Future[Answer]) -> Iterator[Result]:
        """Its results; what is missing is tried again."""
        try:
            answer = future.result()
        except (SimError, ImportError) as wrong:
            raise SimError(f"a worker cannot run {batch.name}: {wrong}") from wrong
        except Exception as wrong:  # noqa: BLE001 - each executor has its own errors for a worker that died
            answer = Answer("", [], f"{type(wrong).__name__}: {wrong}")
        yield from self._translated(answer)
        left, lost = batch.seeds[len(answer.results) :], answer.lost
        while left:
            answer = self._here.submit(run, batch._replace(seeds=left)).result()
            yield from self._translated(answer)
            left = left[len(answer.results) :]
            if left and not answer.results:  # the very seed that was next when the process before ended
                text = f"seed {left[0]} ended its process twice: {answer.lost or lost}"
                yield Result(left[0], text, self._told.replay(left[0]), "", 0.0, "process ended")
                left = left[1:]

    def _translated(self, answer: Answer) -> Iterator[Result]:
        """A worker in another directory calls the scenario's file otherwise."""
        for each in answer.results:
            yield each._replace(replay=each.replay.replace(answer.spelled, self._told.spelled))
