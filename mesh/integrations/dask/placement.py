"""The scheduler's choice of workers. ``workers=`` accepts the names of machines, and a machine can refuse an item.

A worker refuses an item whose result would be wrong there (``Refusals`` in ``workers.py``), and gives it back. Only
that item then avoids the machine, which keeps its data and runs other items. If no machine is left, the item fails.
So does all new work once the caller has newer code than every machine (``reloads.py``).
"""

import asyncio
import os
import pickle
from collections.abc import Callable, Collection
from typing import Any
from weakref import WeakKeyDictionary

from distributed.core import error_message

from gossamer.mesh.base.escaping import escape_lines
from gossamer.mesh.integrations.dask.labels import launch_of, machine_of
from gossamer.mesh.integrations.dask.reloads import Reloads
from gossamer.mesh.integrations.dask.scheduler import PicklingScheduler
from gossamer.mesh.integrations.dask.workers import EXISTS_HANDLER, PACKAGES_HANDLER, REFUSAL_HANDLER

RETRY_S = 1.0


class PlacingScheduler(PicklingScheduler):
    """``packages`` are the caller's. ``recruited`` returns the names of the machines that are not left out."""

    def __init__(
        self,
        packages: dict[str, Any],
        reloads: Reloads,
        warn: Callable[[str], None],
        recruited: Callable[[], Collection[str]],
        **options: Any,
    ) -> None:
        super().__init__(**options)
        self._packages = packages
        self._reloads = reloads
        self._warn = warn
        self._recruited = recruited
        self._refusals: WeakKeyDictionary[Any, dict[str, str]] = WeakKeyDictionary()  # by item and ``launch_of``
        self._warned: set[tuple[str, str]] = set()  # of a launch and a topic
        self._retry: asyncio.TimerHandle | None = None
        self.stream_handlers[REFUSAL_HANDLER] = self._on_refusal
        self.handlers[EXISTS_HANDLER] = os.path.exists
        self.handlers[PACKAGES_HANDLER] = self._on_packages

    def _on_packages(self, packages: dict[str, Any]) -> dict[str, Any]:
        """Return the reference for the machine that has ``packages``. See ``packages.py``."""
        self._packages = packages | self._packages
        return {module: [*package] for module, package in self._packages.items()}

    async def update_graph(self, client: str, keys: Collection[object], **graph: Any) -> None:
        if problem := self._reloads.explain():
            failure = error_message(RuntimeError(problem))
            erred = {"op": "task-erred", "exception": failure["exception"], "traceback": failure["traceback"]}
            for key in keys:
                self.report({**erred, "key": key}, client=client)
        else:
            await super().update_graph(client=client, keys=keys, **graph)

    async def broadcast(self, *, msg: dict[str, Any], **options: Any) -> Any:
        if msg.get("op") == "run" and (problem := self._reloads.explain()):
            raise RuntimeError(problem)
        return await super().broadcast(msg=msg, **options)

    def is_rootish(self, ts: Any) -> bool:
        """Dask gives such an item to any worker, without a look at ``valid_workers``."""
        return ts not in self._refusals and bool(super().is_rootish(ts))

    def valid_workers(self, ts: Any) -> set[Any] | None:
        if ts not in self._refusals:
            return self._requested_workers(ts)
        if willing := self._willing_workers(ts):
            return willing
        if self._expects_workers():
            self._retry_soon()
            return set()
        # The others have left. Unless this machine was repaired meanwhile, it refuses again, and the item fails.
        return self._requested_workers(ts)

    def _requested_workers(self, task: Any) -> set[Any] | None:
        """Return the running workers that the item's restrictions allow, or None if it has none."""
        addresses = task.worker_restrictions
        # Dask takes an unknown name for that of a host. It is looked up each time, since workers come and go.
        if names := task.host_restrictions:
            named = {worker.address for worker in self.running if machine_of(worker.name) in names}
            task.worker_restrictions = named.union(addresses or ())
        try:
            workers: set[Any] | None = super().valid_workers(task)
        finally:
            task.worker_restrictions = addresses
        return workers

    def _willing_workers(self, task: Any) -> set[Any]:
        refusals = self._refusals[task]
        willing = {worker for worker in self.running if launch_of(worker.name) not in refusals}
        requested = self._requested_workers(task)
        if requested is None or (task.loose_restrictions and not willing & requested):
            return willing
        return willing & requested

    def _expects_workers(self) -> bool:
        """Whether a machine has no running worker for now, as after it has joined, or while it replaces one."""
        return not {machine_of(worker.name) for worker in self.running}.issuperset(self._recruited())

    def _retry_soon(self) -> None:
        """Dask looks at a waiting item again when a worker arrives, but not when an expected one fails to."""
        if self._retry is None:
            self._retry = asyncio.get_running_loop().call_later(RETRY_S, self._retry_waiting)

    def _retry_waiting(self) -> None:
        self._retry = None
        waiting = {task.key: "processing" for task in self._refusals if task.state == "no-worker"}
        self.transitions(waiting, stimulus_id="gossamer-retry")

    def _on_refusal(self, key: object, run_id: int, topic: str, reason: str, worker: str) -> None:
        """The worker's next message reschedules the item, unless it has failed here."""
        task = self.tasks.get(key)
        if task is None or task.state != "processing" or task.run_id != run_id:
            return
        launch = launch_of(task.processing_on.name)
        refusals = self._refusals.setdefault(task, {})
        refusals[launch] = reason
        if not self._willing_workers(task) and not self._expects_workers():
            del self._refusals[task]
            self._fail(task, worker, "\n  ".join(["no machine can run this item:", *sorted(refusals.values())]))
        elif (launch, topic) not in self._warned:
            self._warned.add((launch, topic))
            self._warn(f"some items move to other machines, because {reason}")

    def _fail(self, task: Any, worker: str, text: str) -> None:
        error = RuntimeError(escape_lines(text))
        task.retries = 0
        self.handle_task_erred(
            key=task.key,
            stimulus_id="gossamer-refusal",
            worker=worker,
            run_id=task.run_id,
            exception=pickle.dumps(error),
            exception_text=repr(error),
            thread=None,
            startstops=[],
        )
