"""Simulated process ids. A process sees only those of its own machine. Each program leads a session."""

import errno
import os
import re
from functools import cache
from typing import Any

from gossamer.sim.machine.machine import Process
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import Function, dispatching, host_stand_in

# No real process has such an id, since Linux stops at 2**22. So one that reaches a real system call harms nothing.
PIDS = range(5_000_000, 10_000_000)
INIT = 1  # the parent of every program, and of orphans
_IN_PROC = re.compile(r"/proc/(\d+)(?=/|$)")


def assign_pid(process: Process, parent: Process | None = None) -> None:
    taken = {other.pid for other in process.machine.processes}
    while process.pid in taken:
        process.pid = process.stream("pid").choice(PIDS)
    process.parent = parent
    process.group = process.pid if parent is None else parent.group
    process.session = process.pid if parent is None else parent.session


def _visible(scheduler: Scheduler) -> dict[int, Process]:
    caller = scheduler.process
    return {} if caller is None else {process.pid: process for process in caller.machine.processes if process.pid}


def find_process(scheduler: Scheduler, pid: int) -> Process:
    """Return a process of the caller's machine, or the caller for 0. Raises ``ProcessLookupError``."""
    process = _visible(scheduler).get(pid) if pid else scheduler.process
    if process is None:
        raise OSError(errno.ESRCH, os.strerror(errno.ESRCH))
    return process


def find_group(scheduler: Scheduler, group: int) -> list[Process]:
    """Return the members of a process group, or of the caller's for 0, with the caller last."""
    caller = find_process(scheduler, 0)
    members = [process for process in _visible(scheduler).values() if process.group == (group or caller.group)]
    if not members:
        raise OSError(errno.ESRCH, os.strerror(errno.ESRCH))
    return sorted(members, key=lambda process: process is caller)


def real_proc_path(scheduler: Scheduler, path: str) -> str:
    """Translate ``/proc/PID`` of a running process to ``/proc/self``."""
    found = _IN_PROC.match(path)
    return f"/proc/self{path[found.end() :]}" if found and int(found[1]) in _visible(scheduler) else path


@host_stand_in(os, "getpid")
def _get_id(scheduler: Scheduler, _: Function) -> int:
    return find_process(scheduler, 0).pid


@host_stand_in(os, "getpgrp", "getpgid")
def _get_group(scheduler: Scheduler, _: Function, pid: int = 0) -> int:
    return find_process(scheduler, pid).group


@host_stand_in(os, "getsid")
def _get_session(scheduler: Scheduler, _: Function, pid: int) -> int:
    return find_process(scheduler, pid).session


@host_stand_in(os, "getppid")
def _get_parent(scheduler: Scheduler, _: Function) -> int:
    parent = find_process(scheduler, 0).parent
    return parent.pid if parent is not None and parent.alive else INIT


@host_stand_in(os, "setpgrp", "setpgid")
def _set_group(scheduler: Scheduler, _: Function, pid: int = 0, group: int = 0) -> None:
    process = find_process(scheduler, pid)
    process.group = group or process.pid


@host_stand_in(os, "setsid")
def _new_session(scheduler: Scheduler, _: Function) -> None:
    process = find_process(scheduler, 0)
    process.session = process.pid
    process.group = process.pid


@host_stand_in(os, "register_at_fork")
def _ignore(_: Scheduler, __: Function, *args: object, **options: object) -> None:
    """Do nothing, since a simulated process never forks."""


def _real_pid(scheduler: Scheduler, pid: int) -> int:
    if pid not in _visible(scheduler):
        return pid
    with scheduler.loop.outside():
        return os.getpid()


@host_stand_in(os, "sched_getaffinity")
def _get_affinity(scheduler: Scheduler, original: Function, pid: int) -> Any:
    return original(_real_pid(scheduler, pid))


@cache
def adapt_psutil(platform: Any) -> None:
    """Let psutil list the machine's processes. What it measures of one, such as its memory, is the real process's."""

    def open_process(scheduler: Scheduler, original: Function, process: object, pid: int) -> None:
        original(process, _real_pid(scheduler, pid))

    def exists(scheduler: Scheduler, _: Function, pid: int) -> bool:
        return pid == INIT or pid in _visible(scheduler)

    platform.Process.__init__ = dispatching(open_process, platform.Process.__init__, only_on_hosts=True)
    platform.pid_exists = dispatching(exists, platform.pid_exists, only_on_hosts=True)
    platform.pids = dispatching(lambda scheduler, _: [*_visible(scheduler)], platform.pids, only_on_hosts=True)
