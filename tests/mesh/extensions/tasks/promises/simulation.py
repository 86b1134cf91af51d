"""Runs a case in the simulator, and returns its history."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from gossamer.sim import SimError, World
from tests.mesh.extensions.tasks.promises.case import HOUR, Case
from tests.mesh.extensions.tasks.promises.cluster import Cluster
from tests.mesh.extensions.tasks.promises.interpreter import ERRORS, TASK_OPTIONS, class_of, leaves
from tests.mesh.extensions.tasks.promises.ledger import History, Ledger
from tests.mesh.extensions.tasks.promises.people import People

LINGER_S = 40.0  # a revived task shows within this time: a minority continues after 30 s


def simulate(case: Case) -> History:
    """The same case gives the same history."""
    world = World(case.seed)
    ledger, entries, outages = Ledger(lambda: world.now), [], []
    try:
        with _logging_to(ledger), world:
            try:
                cluster = Cluster(world, case, ledger)
                _play(cluster)
            finally:  # a world that ends closes its coroutines, which make further entries
                entries, outages = list(ledger.entries), [replace(each) for each in cluster.outages]
            for each in world.faults:
                each.asked = False  # a drawn fault need not have an effect
    except SimError as error:
        ledger.note("broken", law="no internal error", text=f"{type(error).__name__}: {error}")
        entries.append(ledger.entries[-1])
    keep = case.keep if "keep" in TASK_OPTIONS else HOUR
    return History(case.jobs, entries, outages, case.nodes, keep, case.max_concurrency)


def _play(cluster: Cluster) -> None:
    people = [People(cluster, task, job) for task, job in enumerate(cluster.case.jobs)]
    for fault in cluster.case.faults:
        cluster.start(repr(fault), cluster.inject(fault))
    left = cluster.run()

    async def read_all() -> None:
        await cluster.until(lambda: cluster.is_calm)
        await asyncio.sleep(LINGER_S if cluster.outages else 2.0)
        for each in people:
            for number, node in enumerate(cluster.running()[-3:] if each.is_accepted else []):
                await each.read(node, with_events=number == 0)

    for each in cluster.actors:
        each.cancel()
    cluster.start("the last readings", read_all())
    if left := left + cluster.run(may_skip=False):
        cluster.ledger.note("stalled", text=", ".join(dict.fromkeys(left)))


@contextmanager
def _logging_to(ledger: Ledger) -> Iterator[None]:
    """Put the warnings of all nodes into the ledger. A traceback is a violation, unless a program has raised it."""

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            error = record.exc_info[1] if record.exc_info else None
            if error is not None and any(class_of(each) not in ERRORS for each in leaves(error)):
                ledger.note("broken", law="no internal error", text=f"logged: {record.getMessage()}: {error!r}")
            else:
                ledger.note("log", text=record.getMessage())

    logger, handler = logging.getLogger("gossamer"), Handler(logging.WARNING)
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
