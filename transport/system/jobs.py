"""Windows' stand-ins for a process group and for SIGTERM: a job object, and a named event.

Ctrl-Break would not do: it needs a console, and it would also end the programs that a node's steps have started.
"""

import ctypes
import os
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from gossamer.transport.system import aside, win32

assert sys.platform == "win32"

CREATE_SUSPENDED = 0x4
STOP_VARIABLE = "_GOSSAMER_STOP_EVENT"

# Constants of the Windows API.
_PROCESS_IDS = 3
_EXTENDED_LIMITS = 9
_KILL_ON_CLOSE = 0x2000
_TERMINATE = 0x1
_SET_QUOTA = 0x100
_SUSPEND_RESUME = 0x800
_SYNCHRONIZE = 0x10_0000
_FOREVER = 0xFFFF_FFFF


class JobObject:
    """A process and its descendants. They are killed at the latest when this process ends, however it does."""

    def __init__(self) -> None:
        self._job = win32.CreateJobObject(None, None)
        weakref.finalize(self, win32.CloseHandle, self._job)
        limits = win32.JobLimits(flags=_KILL_ON_CLOSE)
        win32.SetInformationJobObject(self._job, _EXTENDED_LIMITS, ctypes.byref(limits), ctypes.sizeof(limits))
        self.stop_name = f"gossamer-stop-{os.urandom(16).hex()}"
        self._stop = win32.CreateEvent(None, True, False, self.stop_name)
        weakref.finalize(self, win32.CloseHandle, self._stop)
        self._is_frozen = False

    def adopt(self, pid: int) -> None:
        """Add a process to the job and resume it. It was created suspended, so it has no child outside the job."""
        with _opened(pid, _TERMINATE | _SET_QUOTA | _SUSPEND_RESUME) as process:
            win32.AssignProcessToJobObject(self._job, process)
            win32.ResumeProcess(process)

    def request_stop(self) -> None:
        win32.SetEvent(self._stop)

    def kill(self, code: int) -> None:
        win32.TerminateJobObject(self._job, code)

    def set_frozen(self, is_frozen: bool) -> None:
        """Suspend or resume all processes of the job. In a virtual environment, the first one only launches Python."""
        if is_frozen == self._is_frozen:  # Windows counts suspensions
            return
        self._is_frozen = is_frozen
        change = win32.SuspendProcess if is_frozen else win32.ResumeProcess
        found = win32.JobProcesses()
        win32.QueryInformationJobObject(self._job, _PROCESS_IDS, ctypes.byref(found), ctypes.sizeof(found), None)
        for pid in found.ids[: found.count]:
            with suppress(OSError), _opened(pid, _SUSPEND_RESUME) as process:
                change(process)


def on_stop_request(stop: Callable[[], object]) -> None:
    """Call ``stop`` on another thread once the parent has called ``JobObject.request_stop``."""
    name = os.environ.pop(STOP_VARIABLE, None)
    if name is None:
        return

    def wait() -> None:
        win32.WaitForSingleObject(win32.CreateEvent(None, True, False, name), _FOREVER)
        stop()

    aside(wait)


def is_running(pid: int) -> bool:
    try:
        with _opened(pid, _SYNCHRONIZE) as process:
            return bool(win32.WaitForSingleObject(process, 0))
    except OSError as error:
        return isinstance(error, PermissionError)


@contextmanager
def _opened(pid: int, rights: int) -> Iterator[int]:
    process = win32.OpenProcess(rights, False, pid)
    try:
        yield process
    finally:
        win32.CloseHandle(process)
