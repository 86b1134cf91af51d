"""The system calls that start children and wait for them. ``subprocess`` and asyncio run unchanged on top."""

import _posixsubprocess
import errno
import os
import signal
import subprocess
import sys
from asyncio import base_subprocess, unix_events
from collections.abc import Sequence
from typing import Any

from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.machine.machine import Process
from gossamer.sim.process.children import Child, Family
from gossamer.sim.process.interpreter import parse_command
from gossamer.sim.process.pids import PIDS
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.shutdown import disarm_at_end
from gossamer.sim.process.signals import Signals
from gossamer.sim.process.stand_ins import Function, host_stand_in
from gossamer.sim.sockets.connection import os_error
from gossamer.sim.sockets.descriptors import OpenFile
from gossamer.sim.sockets.real_files import RealFile, open_file_of, open_null

CHILDREN_MAX = 1000  # of one program at a time, with those whose status no parent has taken
NEVER_STARTED = PIDS.stop  # the pid of a child whose program is missing; ``subprocess`` accepts that it has no status
_NO_DIRECTORY = "noexec:chdir"  # how a child reports that it could not change its directory


@host_stand_in(subprocess, "_fork_exec")
@host_stand_in(_posixsubprocess, "fork_exec")
def _fork_exec(
    scheduler: Scheduler,
    _: Function,
    args: Sequence[Any],
    paths: Sequence[bytes],
    close_fds: bool,
    kept: Sequence[int],
    cwd: Any,
    environment: Sequence[bytes] | None,
    *rest: Any,
) -> int:
    stdin, _, _, stdout, _, stderr, _, error_pipe, _, is_new_session, group, gid, groups, uid, _, preexec_fn = rest[:16]
    arguments = [os.fsdecode(argument) for argument in args]
    lines = None if environment is None else [os.fsdecode(line) for line in environment]
    if any("\0" in text for text in (*arguments, *(lines or ()), *map(os.fsdecode, paths))):
        raise ValueError("embedded null byte")
    if preexec_fn is not None:
        raise NotSimulated("preexec_fn needs fork, which is not simulated: use start_new_session or process_group")
    if (gid, groups, uid) != (None, None, None):
        raise NotSimulated("a child with another user or group is not simulated: leave these out in the test")
    directory = os.path.abspath(os.fsdecode(cwd or "."))
    if failure := _failure_to_start(directory, paths):
        os.write(error_pipe, failure)
        return NEVER_STARTED
    command = parse_command(arguments[1:])
    if len(scheduler.locals[Family].unreaped) >= CHILDREN_MAX:
        raise NotSimulated(f"a program can have at most {CHILDREN_MAX} children: wait for them, or use a pool")
    numbers = {number for number in kept if number != error_pipe}
    if not close_fds:
        numbers |= {descriptor.number for descriptor in scheduler.loop.kernels.table() if descriptor.is_inheritable}
    files = _inherited_files(scheduler, (stdin, stdout, stderr), sorted(numbers))
    variables = dict(os.environ) if lines is None else dict(line.split("=", 1) for line in lines)
    child: Process = Child(scheduler, command, variables, directory, files).process
    if is_new_session or group == 0:
        child.group = child.pid
    elif group > 0:
        child.group = group
    if is_new_session:
        child.session = child.pid
    return child.pid


def _failure_to_start(directory: str, paths: Sequence[bytes]) -> bytes:
    """Return what a real child would write to its error pipe, if anything. Refuses any program but this Python."""
    if not os.path.isdir(directory):
        return f"OSError:{errno.ENOENT:x}:{_NO_DIRECTORY}".encode()
    candidates = [os.path.join(directory, os.fsdecode(path)) for path in paths]
    existing = [path for path in candidates if os.path.exists(path)]
    runnable = [path for path in existing if os.path.isfile(path) and os.access(path, os.X_OK)]
    if not runnable:
        return f"OSError:{errno.EACCES if existing else errno.ENOENT:x}:".encode()
    if os.path.realpath(runnable[0]) != os.path.realpath(sys.executable):
        raise NotSimulated(
            f"a subprocess that runs {runnable[0]} would escape the simulation: start Python as sys.executable and "
            "without a shell, or replace the call in the test"
        )
    return b""


def _inherited_files(scheduler: Scheduler, streams: Sequence[int], numbers: Sequence[int]) -> dict[int, OpenFile]:
    """Return a child's descriptors. In ``streams``, -1 stands for the parent's own."""
    kernel = scheduler.loop.kernels.current()
    table = scheduler.loop.kernels.table()
    for number in numbers:
        os.fstat(number)  # raises before any duplicate is made
    files = {number: open_file_of(kernel, table, number) for number in numbers if number > 2}
    for number, given in enumerate(streams):
        source = number if given < 0 else given
        if source > 2 or given == 0 or table.find(source) is not None:
            files[number] = open_file_of(kernel, table, source)
        elif table.is_of_child:
            continue  # the parent has closed it
        elif source == 0:  # the test's own input is not simulated
            files[number] = open_null(kernel, table)
        else:
            files[number] = console = RealFile.duplicate(kernel, table, source)
            console.is_console = True
    return files


@host_stand_in(os, "posix_spawn", "posix_spawnp")
def _refuse_spawn(_: Scheduler, original: Function, *args: object, **options: object) -> None:
    raise NotSimulated(f"os.{original.__name__} is not simulated: start the child with subprocess")


# -- waiting -----------------------------------------------------------------------------------------------------------


def _wait_for_child(scheduler: Scheduler, pid: int, options: int) -> Child | None:
    """Return an ended child of those that ``pid`` selects, as for ``waitpid``."""
    caller = scheduler.process
    assert caller is not None
    family: Family = caller.locals[Family]

    def selected() -> list[Child]:
        children = [child for child in family.unreaped.values() if child.process.parent is caller]
        if pid > 0:
            return [child for child in children if child.process.pid == pid]
        return [child for child in children if pid == -1 or child.process.group == (-pid or caller.group)]

    def is_decided() -> bool:
        children = selected()
        return not children or any(child.status is not None for child in children)

    if not options & os.WNOHANG:
        scheduler.loop.kernels.wait([family], is_decided, None)
    elif selected():
        scheduler.count_poll()
    if not (children := selected()):
        raise os_error(errno.ECHILD)
    ended = next((child for child in children if child.status is not None), None)
    if ended is not None and not options & getattr(os, "WNOWAIT", 0):
        del family.unreaped[ended.process.pid]
    return ended


@host_stand_in(os, "waitpid", "wait")
def _wait(scheduler: Scheduler, _: Function, pid: int = -1, options: int = 0) -> tuple[int, int]:
    child = _wait_for_child(scheduler, pid, options)
    if child is None or child.status is None:
        return 0, 0
    return child.process.pid, -child.status if child.status < 0 else child.status << 8


@host_stand_in(os, "waitid")
def _wait_by_kind(scheduler: Scheduler, _: Function, kind: int, identity: int, options: int) -> Any:
    pids = {os.P_ALL: -1, os.P_PID: identity, os.P_PGID: -identity}
    if kind not in pids:
        raise os_error(errno.EINVAL)
    child = _wait_for_child(scheduler, pids[kind], options)
    if child is None or child.status is None:
        return None
    code = os.CLD_KILLED if child.status < 0 else os.CLD_EXITED
    return os.waitid_result((child.process.pid, os.getuid(), signal.SIGCHLD, abs(child.status), code))


@host_stand_in(os, "wait3", "wait4")
def _refuse_usage(_: Scheduler, original: Function, *args: object) -> None:
    raise NotSimulated(f"os.{original.__name__} is not simulated, since a child uses no CPU time: use os.waitpid")


@host_stand_in(os, "pidfd_open")
def _open_pid(*_: object, **__: object) -> None:
    raise os_error(errno.ENOSYS)  # as on a kernel before 5.3, for which libraries have another way


@host_stand_in(os, "kill")
def _kill(scheduler: Scheduler, original: Function, pid: int, number: int) -> None:
    child = scheduler.locals[Family].unreaped.get(pid)
    if child is None or child.status is None:  # a zombie accepts signals
        original(pid, number)


@host_stand_in(os, "abort")
def _abort(scheduler: Scheduler, _: Function) -> None:
    signals: Signals = scheduler.locals[Signals]
    signals.received.add(signal.SIGABRT)
    signals.exit(-signal.SIGABRT)


# -- objects whose finalizers must not outlast their process -----------------------------------------------------------


def _disarming(kind: type, **attributes: object) -> None:
    @host_stand_in(kind, "__init__")
    def create(scheduler: Scheduler, original: Function, value: object, /, *args: Any, **options: Any) -> None:
        __tracebackhide__ = True
        disarm_at_end(scheduler.process, value, **attributes)
        original(value, *args, **options)


_disarming(subprocess.Popen, _child_created=False)
_disarming(base_subprocess.BaseSubprocessTransport, _closed=True)
_disarming(vars(unix_events)["_UnixReadPipeTransport"], _pipe=None, _closing=True)
_disarming(vars(unix_events)["_UnixWritePipeTransport"], _pipe=None, _closing=True)
