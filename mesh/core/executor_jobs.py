"""Follows the jobs that a function gives to executors, since their threads outlive a cancel."""

import asyncio
import contextvars
from collections.abc import Callable
from concurrent.futures import Executor
from typing import Any

_REPORTS_JOBS = "_gossamer_reports_jobs"  # an attribute of the loop


class KilledOnCancel(Executor):
    """A stand-in for a process in the simulator, which halts the thread of a job when the wait for it is cancelled."""


class ExecutorJobs:
    """The running jobs that one call of a function has given to executors, as with ``asyncio.to_thread``.

    A cancel ends the wait for such a job, but not its effect. Jobs are followed only while ``is_wanted()``.
    """

    def __init__(self, is_wanted: Callable[[], bool]) -> None:
        self.is_wanted: Callable[[], bool] | None = is_wanted  # None once the call has ended
        self.running: dict[asyncio.Future[Any], None] = {}

    def follow(self, job: asyncio.Future[Any]) -> asyncio.Future[Any]:
        """Return the future for the function. ``job`` itself must not be cancelled, or its end would stay unknown."""
        self.running[job] = None
        job.add_done_callback(self.running.pop)
        return asyncio.shield(job)


JOBS: contextvars.ContextVar[ExecutorJobs | None] = contextvars.ContextVar("gossamer.jobs", default=None)
"""The handlers of the function's calls to its own node inherit it."""


def report_jobs(loop: asyncio.AbstractEventLoop) -> None:
    """Wrap ``loop.run_in_executor`` so that it reports to ``JOBS``, unless that is done already."""
    if _REPORTS_JOBS in vars(loop):
        return
    run_in_executor = loop.run_in_executor

    def wrapper(executor: Executor | None, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        job = run_in_executor(executor, func, *args)
        jobs = JOBS.get()
        if jobs is None or jobs.is_wanted is None or not jobs.is_wanted() or isinstance(executor, KilledOnCancel):
            return job
        return jobs.follow(job)

    vars(loop).update({"run_in_executor": wrapper, _REPORTS_JOBS: True})
