"""Starts, stops and kills child processes, by signals on Unix and by job objects on Windows."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Self

DETACHED: dict[str, Any]  # options of ``Popen`` for a process that does not get the terminal's Ctrl-C
if sys.platform == "win32":
    from gossamer.transport.system import jobs, win32

    DETACHED = {"creationflags": subprocess.CREATE_NEW_PROCESS_GROUP}
    KILLED = 137  # the return code after ``ChildProcess.kill``
else:
    DETACHED = {"start_new_session": True}
    KILLED = -signal.SIGKILL

HAS_UNIX_SIGNALS = sys.platform != "win32"  # without them, ``guard`` cannot run
_NICER = 10
_TREE_NOTICE_S = 1.0  # between SIGTERM and SIGKILL
_TREE_END_S = 10.0  # more than the guard needs to give up on a process


class ChildProcess:
    """A Python process that does not get the terminal's Ctrl-C. Its methods do nothing once it has ended."""

    process: asyncio.subprocess.Process
    if sys.platform == "win32":
        _job: jobs.JobObject

    @classmethod
    async def start(cls, *command: str, env: Mapping[str, str] | None = None, **options: Any) -> Self:
        """``options`` are those of ``asyncio.create_subprocess_exec``."""
        child = cls()
        if sys.platform == "win32":
            child._job = jobs.JobObject()
            env = {"PYTHONIOENCODING": "utf-8", **(env or os.environ), jobs.STOP_VARIABLE: child._job.stop_name}
            flags = subprocess.CREATE_NEW_PROCESS_GROUP | jobs.CREATE_SUSPENDED
            try:
                child.process = await asyncio.create_subprocess_exec(*command, env=env, creationflags=flags, **options)
            except NotImplementedError:
                raise NotImplementedError("this event loop cannot run subprocesses: use asyncio's default") from None
            try:
                child._job.adopt(child.process.pid)
            except OSError:
                child.process.kill()
                raise
        else:
            child.process = await asyncio.create_subprocess_exec(*command, env=env, start_new_session=True, **options)
        return child

    def request_stop(self) -> None:
        """Ask a process that uses ``signals.on_stop_signal`` to stop gracefully."""
        if sys.platform == "win32":
            self._job.request_stop()
        else:
            self._send(signal.SIGTERM)

    async def stop(self, timeout_s: float) -> bool:
        """``request_stop``, and kill the process after ``timeout_s``. Returns at its end, whether it ended in time."""
        self.request_stop()
        try:
            await asyncio.wait_for(self.process.wait(), timeout_s)
        except TimeoutError:
            self.kill()
            await self.process.wait()
            return False
        return True

    def end_by(self, number: int) -> None:
        """Send a signal at which the process ends at once. Windows has none, and kills it."""
        if sys.platform == "win32":
            self._job.kill(128 + number)
        else:
            self._send(number)

    def kill(self) -> None:
        """Kill the process and its children."""
        if sys.platform == "win32":
            self._job.kill(KILLED)
        elif self.process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)

    def set_frozen(self, is_frozen: bool) -> None:
        if sys.platform == "win32":
            self._job.set_frozen(is_frozen)
        else:
            self._send(signal.SIGSTOP if is_frozen else signal.SIGCONT)

    def _send(self, number: int) -> None:
        if self.process.returncode is None:
            with suppress(ProcessLookupError):
                self.process.send_signal(number)


class ProcessTree:
    """A command whose descendants end with it. All of them end with this process, even if that is killed.

    On Unix, ``process`` is the command's ``guard``, which has the same standard streams and exit code.
    """

    process: asyncio.subprocess.Process
    _begin_end: Callable[[], None]
    _reports: socket.socket | None = None  # from the guard

    @classmethod
    async def start(cls, *command: str, linger_s: float = 0, **options: Any) -> Self:
        """``options`` are those of ``asyncio.create_subprocess_exec``.

        On Unix, descendants may outlive the command by ``linger_s``, and daemons until ``on_output_closed``.
        """
        tree = cls()
        if sys.platform == "win32":
            child = await ChildProcess.start(*command, **options)
            tree.process = child.process
            tree._begin_end = child.kill
        else:
            ours, theirs = socket.socketpair()
            guard = [sys.executable, "-I", "-S", str(Path(__file__).with_name("guard.py"))]
            guard += ["--linger", str(linger_s), str(theirs.fileno()), "inf", str(_TREE_NOTICE_S)]
            with theirs, ExitStack() as on_failure:
                on_failure.enter_context(ours)
                # A group would be enough against Ctrl-C, but uvloop refuses ``process_group``.
                tree.process = await asyncio.create_subprocess_exec(
                    *guard, *command, pass_fds=[theirs.fileno()], start_new_session=True, **options
                )
                on_failure.pop_all()
            tree._begin_end = ours.close
            tree._reports = ours
        return tree

    def on_output_closed(self) -> None:
        """Call it at the end of both pipes. Nothing then waits for descendants that have a session of their own."""
        if self._reports is not None:
            with suppress(OSError):
                self._reports.sendall(b"output closed\n")

    def reports(self) -> dict[str, str]:
        """The guard's messages by their first word. Call it once ``process`` has ended, and before ``end``."""
        text = ""
        if self._reports is not None:
            with suppress(OSError):
                self._reports.setblocking(False)
                text = self._reports.recv(4096).decode()
        return {word: rest for word, _, rest in (line.partition(" ") for line in text.splitlines())}

    async def end(self) -> None:
        """End all its processes, and wait for that."""
        self._begin_end()
        with suppress(TimeoutError):
            await asyncio.wait_for(self.process.wait(), _TREE_END_S)


def is_running(pid: int) -> bool:
    if sys.platform == "win32":  # there ``os.kill`` would send Ctrl-C
        return jobs.is_running(pid)
    else:
        try:
            os.kill(pid, 0)
        except OSError as error:
            return isinstance(error, PermissionError)
        return True


def usable_cores() -> int:
    """The number of cores on which this process may run."""
    if sys.platform == "linux":
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def load_average() -> float | None:
    """The mean number of runnable processes in the last minute. Windows does not count that."""
    if sys.platform == "win32":
        return None
    return os.getloadavg()[0]


def lower_priority() -> None:
    """Let other processes go first."""
    with suppress(OSError):
        if sys.platform == "win32":
            win32.SetPriorityClass(win32.THIS_PROCESS, subprocess.BELOW_NORMAL_PRIORITY_CLASS)
        else:
            os.nice(_NICER)
