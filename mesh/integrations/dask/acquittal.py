"""Keeps an item that crashes its worker from failing other items.

The scheduler does not know which item a dead worker was running. It suspects all that it had assigned to that worker,
and fails each with ``KilledWorker`` at its fourth suspicion. On a small cluster, the same healthy items wait behind the
crashing one each time. So a nanny reports what its worker was running (``workers.py``), and the others are acquitted.
"""

from typing import Any

from distributed import Scheduler, SchedulerPlugin

from gossamer.mesh.integrations.dask.workers import CRASH_TOPIC


class Acquittal(SchedulerPlugin):
    async def start(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def log_event(self, topic: str, msg: Any) -> None:
        if topic != CRASH_TOPIC:
            return
        for key in self._suspects(msg["address"]):
            task = self._scheduler.tasks.get(key)
            if task is not None and task.suspicious and repr(key) not in msg["running"]:
                task.suspicious -= 1

    def _suspects(self, address: str) -> set[object]:
        """Return the keys that were assigned to the latest worker that has ended at ``address``."""
        for _, event in reversed(self._scheduler.get_events(address)):
            match event:
                case {"action": "remove-worker", "processing-tasks": keys}:
                    return set(keys)
        return set()
