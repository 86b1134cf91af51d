"""The watchdog of a command: kills it and all its descendants at a deadline, which the parent keeps extending.

It is a process of its own, so the deadline also holds if the parent is killed or frozen. It imports only the standard
library, and is started as ``python guard.py FD KILL_AT NOTICE_S COMMAND…``. FD is a socket; each line is a message:

    to it    until TIME       the new deadline, by ``time.monotonic``, which all processes of a machine share
             signal NUMBER    for the command
             output closed    see below
             end of file      end the command now
    from it  late             the command was ended because the deadline was near
             lingered         see below
             daemons          see below
             left PID…        these processes could not be ended
             failed TEXT      the command could not be started

With ``--linger SECONDS`` before FD, descendants may outlive the command for that long. If that time runs out, it sends
"lingered". It does not wait for daemons, which have left the command's session, once the parent reports that the output
is closed. It ends those, and sends "daemons".

KILL_AT may be "inf". It exits with the code of the command, as a shell reports it.
"""

import ctypes
import errno
import os
import select
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from math import inf

KILL_S = 5.0  # for killed processes to end; one that takes longer belongs to another user, or hangs in the kernel
POLL_S = 0.02
NOT_EXECUTABLE = 126
NOT_FOUND = 127
PR_SET_PDEATHSIG = 1
PR_SET_CHILD_SUBREAPER = 36


def adopt_orphans() -> None:
    """On Linux, make this process the parent of its descendants whose own parents end, such as daemons."""
    _prctl(PR_SET_CHILD_SUBREAPER, 1)


def environment() -> dict[str, str]:
    """The variables of this process, without the LC_CTYPE that Python sets in the C locale (PEP 538).

    Only Linux shows the value that the process was started with.
    """
    variables = dict(os.environ)
    with suppress(OSError), open("/proc/self/environ", "rb") as file:  # noqa: PTH123
        given = os.fsdecode(file.read()).split("\0")
        variables.pop("LC_CTYPE", None)
        for assignment in given:
            if assignment.startswith("LC_CTYPE="):
                variables["LC_CTYPE"] = assignment.removeprefix("LC_CTYPE=")
    return variables


def _prctl(option: int, value: int) -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))


def _parents() -> dict[int, int]:
    """The parent of each process that has not ended."""
    if sys.platform != "linux":
        with subprocess.Popen(["/bin/ps", "-Ao", "pid=,ppid=,stat="], stdout=subprocess.PIPE) as ps:
            rows = [line.split() for line in ps.stdout or ()]
        return {int(pid): int(parent) for pid, parent, state in rows if state[:1] != b"Z" and int(pid) != ps.pid}
    found = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):  # noqa: PTH208 - pathlib is slow to import
        with suppress(OSError, IndexError), open(f"/proc/{pid}/stat", "rb") as file:  # noqa: PTH123
            fields = file.read().rpartition(b")")[2].split()  # those after the command's name: see proc(5)
            state = fields[0]
            parent = fields[1]
            threads = fields[17]
            if state != b"Z" or threads != b"1":  # with several threads, "Z" is the state of the first one
                found[int(pid)] = int(parent)
    return found


def _descendants() -> list[int]:
    parents = _parents()
    found = [os.getpid()]
    for ancestor in found:  # breadth first: the list grows during the loop
        found += [pid for pid, parent in parents.items() if parent == ancestor]
    return found[1:]


def _are_all_daemons(pids: list[int]) -> bool:
    """Whether there are such processes, and each has left this session. A shell's background job stays in it."""
    try:
        return bool(pids) and os.getsid(0) not in map(os.getsid, pids)
    except OSError:  # one has ended meanwhile, and may have left a child
        return False


def signal_descendants(number: int) -> list[int]:
    """Send a signal to all descendants of this process, and return them."""
    found = _descendants()
    for pid in found:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
    return found


def kill_descendants() -> list[int]:
    """Kill all descendants, also those that they start meanwhile. Returns the ones that remain after ``KILL_S``."""
    deadline = time.monotonic() + KILL_S
    while True:
        left = signal_descendants(signal.SIGKILL)
        if not left or time.monotonic() >= deadline:
            return left
        time.sleep(POLL_S)


class CommandGuard:
    """Supervises one command and its descendants.

    They get SIGTERM ``notice_s`` before ``kill_at``, or as soon as the command or the parent has ended. SIGKILL follows
    ``notice_s`` later, and at ``kill_at`` at the latest.
    """

    def __init__(self, parent: socket.socket, kill_at: float, notice_s: float, linger_s: float = 0) -> None:
        self._parent = parent
        self._kill_at = kill_at
        self._notice_s = notice_s
        self._linger_s = linger_s
        self._is_output_closed = False
        self._code_at = inf  # when the command has ended
        self._inputs = [parent]  # empty once the parent has closed its end
        self._unread = b""  # an incomplete line from the parent
        self._ending_at = inf  # when SIGTERM was sent
        self._pid = 0  # of the command
        self._code: int | None = None  # its exit code, once it has ended

    def run(self, command: list[str]) -> int:
        """Run ``command``, and return its exit code when no descendant is left."""
        woken, wake = socket.socketpair()
        wake.setblocking(False)
        signal.set_wakeup_fd(wake.fileno(), warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        adopt_orphans()
        if time.monotonic() >= self._kill_at - self._notice_s:
            self._report("late")
            return 1
        try:
            process = subprocess.Popen(command, close_fds=False, env=environment(), preexec_fn=_prepare)
        except OSError as failed:
            import shutil  # it would be a fifth of each start

            # A folder in PATH that may not be searched gives EACCES for a command that is nowhere.
            is_missing = "/" not in command[0] and not shutil.which(command[0], os.F_OK)
            code = errno.ENOENT if is_missing else failed.errno or 0
            self._report(f"failed {os.strerror(code)}")
            return NOT_FOUND if code == errno.ENOENT else NOT_EXECUTABLE
        self._pid = process.pid
        if self._linger_s:  # the parent can see the end of the output only if this process does not hold it
            for descriptor in (1, 2):
                os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)
        process.returncode = 0  # so that ``Popen`` leaves the exit code to ``_reap``
        if os.getpgrp() != os.getpid():  # the leader of a session has its own group, and may not call this
            os.setpgid(0, 0)  # the command stays in the job of the terminal; Ctrl-Z must not stop its guard
        while self._reap():
            if self._ending_at == inf and (time.monotonic() >= self._code_at + self._linger_s or not self._inputs):
                if self._linger_s and self._inputs:
                    self._report("lingered")
                self._terminate()
            elif self._watches_for_daemons() and _are_all_daemons(_descendants()):
                self._report("daemons")
                self._terminate()
            elif self._ending_at == inf and time.monotonic() >= self._due():
                self._report("late")
                self._terminate()
            elif time.monotonic() >= self._due():
                if left := kill_descendants():
                    self._report(f"left {' '.join(map(str, left))}")
                self._reap()
                break
            due = min(self._due(), self._code_at + self._linger_s if self._ending_at == inf else inf)
            if self._watches_for_daemons():  # no signal reports that a process has left the session
                due = min(due, time.monotonic() + POLL_S)
            timeout_s = None if due == inf else max(0.0, due - time.monotonic())
            readable, _, _ = select.select([woken, *self._inputs], [], [], timeout_s)
            for source in readable:
                if source is woken:
                    woken.recv(4096)
                else:
                    self._read()
        return 128 + signal.SIGKILL if self._code is None else self._code

    def _watches_for_daemons(self) -> bool:
        return self._is_output_closed and self._code is not None and self._ending_at == inf

    def _due(self) -> float:
        """When the next signal is sent."""
        if self._ending_at == inf:
            return self._kill_at - self._notice_s
        return min(self._kill_at, self._ending_at + self._notice_s)

    def _terminate(self) -> None:
        self._ending_at = time.monotonic()
        signal_descendants(signal.SIGTERM)

    def _reap(self) -> bool:
        """Collect the children that have ended, and return whether others remain."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return False
            if not pid:
                return True
            if pid == self._pid:
                code = os.waitstatus_to_exitcode(status)
                self._code = 128 - code if code < 0 else code
                self._code_at = time.monotonic()

    def _read(self) -> None:
        data = b""
        with suppress(OSError):
            data = self._parent.recv(4096)
        if not data:
            self._inputs.clear()
        *lines, self._unread = (self._unread + data).split(b"\n")
        for word, value in map(bytes.split, lines):
            if word == b"until":
                self._kill_at = float(value)
            elif word == b"output":
                self._is_output_closed = True
            elif self._code is None:
                with suppress(PermissionError):
                    os.kill(self._pid, int(value))

    def _report(self, line: str) -> None:
        with suppress(OSError):
            self._parent.sendall(f"{line}\n".encode())


def _prepare() -> None:
    """Prepare the command's process before ``exec``.

    On Linux, it is killed if the guard dies. It also unblocks the signals that the guard has inherited as blocked.
    """
    _prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


if __name__ == "__main__":
    _linger_s, *_words = sys.argv[2:] if sys.argv[1] == "--linger" else ["0", *sys.argv[1:]]
    _socket = socket.socket(fileno=int(_words[0]))
    _socket.set_inheritable(False)
    sys.exit(CommandGuard(_socket, float(_words[1]), float(_words[2]), float(_linger_s)).run(_words[3:]))
