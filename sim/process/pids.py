"""Simulated process ids. An isolated process sees only those of its own machine, and is alone in its process group."""

from __future__ import annotations

import errno
import os
import re
from functools import cache
from typing import Any

from sim.machine.machine import Process
from sim.process.scheduler import Scheduler
from sim.process.stand_ins import Function, dispatching, isolated_stand_in

# No real process has such an id, since Linux stops at 2**22. So one that reaches a real system call harms nothing.
PIDS = range(5_000_000, 10_000_000)
INIT = 1  # the parent of every process
_IN_PROC = re.compile(r"/proc/(\d+)(?=/|$)")


def assign_pid(process: Process) -> None:
    process.pid = process.stream("pid").choice(PIDS)


def _visible(scheduler: Scheduler) -> dict[int, Process]:
    caller = scheduler.process
    return {} if caller is None else {process.pid: process for process in caller.machine.processes if process.pid}


def find_process(scheduler: Scheduler, pid: int) -> Process:
    """Return a process of the caller's machine, or the caller for 0. Raises ``ProcessLookupError``."""
    process = _visible(scheduler).get(pid) if pid else scheduler.process
    if process is None:
        raise OSError(errno.ESRCH, os.strerror(errno.ESRCH))
    return process


def real_proc_path(scheduler: Scheduler, path: str) -> str:
    """Translate ``/proc/PID`` of a running process to ``/proc/self``."""
    found = _IN_PROC.match(path)
    return f"/proc/self{path[found.end() :]}" if found and int(found[1]) in _visible(scheduler) else path


@isolated_stand_in(os, "getpid", "getpgrp", "getpgid", "getsid")
def _get_id(scheduler: Scheduler, _: Function, pid: int = 0) -> int:
    return find_process(scheduler, pid).pid


@isolated_stand_in(os, "getppid")
def _get_parent(_: Scheduler, __: Function) -> int:
    return INIT


@isolated_stand_in(os, "setsid", "setpgrp", "setpgid", "register_at_fork")
def _ignore(_: Scheduler, __: Function, *args: object, **options: object) -> None:
    """Do nothing, since a simulated process already leads its group, and never forks."""


def _real_pid(scheduler: Scheduler, pid: int) -> int:
    if pid not in _visible(scheduler):
        return pid
    with scheduler.loop.outside():
        return os.getpid()


@isolated_stand_in(os, "sched_getaffinity")
def _get_affinity(scheduler: Scheduler, original: Function, pid: int) -> Any:
    return original(_real_pid(scheduler, pid))


@cache
def adapt_psutil(platform: Any) -> None:
    """Let psutil list the machine's processes. What it measures of one, such as its memory, is the real process's."""

    def open_process(scheduler: Scheduler, original: Function, process: object, pid: int) -> None:
        original(process, _real_pid(scheduler, pid))

    def exists(scheduler: Scheduler, _: Function, pid: int) -> bool:
        return pid == INIT or pid in _visible(scheduler)

    platform.Process.__init__ = dispatching(open_process, platform.Process.__init__, if_isolated=True)
    platform.pid_exists = dispatching(exists, platform.pid_exists, if_isolated=True)
    platform.pids = dispatching(lambda scheduler, _: [*_visible(scheduler)], platform.pids, if_isolated=True)
