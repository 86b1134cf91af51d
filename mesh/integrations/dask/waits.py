"""Warns when items wait for a worker that the cluster does not have. They keep waiting, since a machine may return."""

import asyncio
from collections import Counter
from collections.abc import Callable
from itertools import islice
from typing import Any

from distributed import Scheduler, SchedulerPlugin

from gossamer.mesh.integrations.dask.labels import machine_of

CHECK_S = 2.0
SILENT_CHECKS = 5  # a worker that has crashed is replaced sooner
ITEMS_MAX = 1000  # for each check, which takes the GIL from the job
CAUSES_MAX = 5  # at once


class Waits(SchedulerPlugin):
    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._checks: Counter[str] = Counter()  # how many in a row have found a cause

    async def start(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._check()

    async def close(self) -> None:
        self._timer.cancel()

    def _check(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._check)
        self._checks = Counter({cause: self._checks[cause] + 1 for cause in self._causes()})
        for cause, count in self._checks.items():
            if count == SILENT_CHECKS + 1:
                self._warn(f"items wait {cause}")

    def _causes(self) -> list[str]:
        scheduler = self._scheduler
        if not scheduler.unrunnable and not scheduler.queued:
            return []
        if not scheduler.workers:
            return ["for a machine, since the cluster has no workers left: see `gossamer dask`"]
        if not scheduler.running:
            return ["for a worker, since all are paused, as when their memory is full: see the dashboard"]
        needs = sorted({_describe_needs(task) for task in islice(scheduler.unrunnable, ITEMS_MAX)})
        return [f"for {need}. The cluster has {self._describe_offers()}" for need in needs[:CAUSES_MAX]]

    def _describe_offers(self) -> str:
        offers: dict[str, dict[str, float]] = {}
        for worker in self._scheduler.running:
            offers.setdefault(machine_of(worker.name), {}).update(worker.resources)
        return ", ".join(
            f"{machine} ({_describe_resources(resources)})" if resources else machine
            for machine, resources in sorted(offers.items())
        )


def _describe_needs(task: Any) -> str:
    places = sorted({*(task.host_restrictions or ()), *(task.worker_restrictions or ())})
    resources = task.resource_restrictions
    if not places and not resources:
        return "a worker on another machine"  # see ``placement.py``
    where = f" on {' or '.join(places)}" if places else ""
    return f"a worker{where} with {_describe_resources(resources)}" if resources else f"a worker{where}"


def _describe_resources(resources: dict[str, float]) -> str:
    return ",".join(f"{name}={amount:g}" for name, amount in sorted(resources.items()))
