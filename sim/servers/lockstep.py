"""Runs a real server in steps, during which virtual time stands still. It knows no protocol.

A step begins with one stimulus: some bytes, a new connection, or a signal. It ends when ``/proc`` shows that all
processes of the server sleep. Whatever they have written by then is the answer, however slow the real machine is.
``preload.c`` keeps them from waking by themselves, and from running at the same time.

Call everything here inside ``SimLoop.outside``.
"""

from __future__ import annotations

import mmap
import os
import select
import signal
import socket
import struct
import subprocess
import time
from collections.abc import Callable, Sequence, Set
from contextlib import ExitStack, suppress
from pathlib import Path

from gossamer.sim.base.errors import NotSimulated, SimError
from gossamer.sim.servers.scratch import Scratch
from gossamer.sim.servers.session import Session
from gossamer.transport.base import MILLISECOND

STEP_WITHIN_S = 120  # real seconds
KILL_WITHIN_S = 30
TICK_NS = 100 * MILLISECOND  # between two polls of a server that runs on the real clock
CHECK_AFTER_S = 0.00002  # the kernel has no event for "this process sleeps", so it is asked again

# Python and ``preload.c`` share these fields without a lock. Once the server has started, Python writes them only while
# all its processes sleep.
# - Only Python writes the two clocks and the number of the newest session.
# - Python sets the turn before each stimulus. If that is ``_ANY_PROCESS``, the first process to wake takes it. A child
#   that wakes without the turn stops itself, until ``settle`` gives it the turn.
# - Python seeds the random state before the start, and only the server advances it.
# - Only the server writes ``_COLLECTING``, which is odd while its first process is in ``waitpid``.
_WALL, _MONOTONIC, _TURN, _RANDOM, _NEWEST_SESSION, _COLLECTING = range(6)  # the fields of ``struct shared``
_SHARED_BYTES = 5 << 20
_NOTICE = struct.Struct("qqqq")
_TCP_OPTION, _DIAL = 1, 2  # values of ``enum kind``
_DEVICES = ("/dev/null", "/dev/shm")  # that a server may write
_ANY_PROCESS = 0


class Lockstep:
    """One run of a server, from its start to its exit."""

    def __init__(self, name: str, scratch: Scratch, socket_name: str, kill_with: signal.Signals, seed: int) -> None:
        self._name = name
        self._scratch = scratch
        self._socket_name = socket_name
        self._kill_with = kill_with
        self._process: subprocess.Popen[bytes] | None = None
        self._sessions: list[Session] = []
        self._threads: list[int] = []  # of the first process
        # After each step of a running server, ``_status_files`` has exactly its threads and children, and each timer
        # belongs to one of them. Real pids differ between runs, so ties are broken by age, and never by pid.
        self._status_files: dict[int, int] = {}  # descriptors by pid, the oldest process first
        self._timers: dict[tuple[int, int], int] = {}  # when each is due, by pid and signal
        self._background: set[int] = set()  # the processes that run without any session
        self._has_dialled = False  # whether the server has tried to reach another one in this step
        self.is_preloaded = False

        self._resources = ExitStack()
        backing = scratch.path / "memory"  # some builds of Python have no ``os.memfd_create``
        self._memory = self._own(os.open(backing, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600))
        backing.unlink()
        os.ftruncate(self._memory, _SHARED_BYTES)
        page = self._resources.enter_context(mmap.mmap(self._memory, mmap.PAGESIZE))
        self._shared = self._resources.enter_context(memoryview(page).cast("q"))
        self._shared[_RANDOM] = seed
        self._notices, self._notices_of_server = map(self._own, os.pipe())
        os.set_blocking(self._notices, False)
        self._next_notice = select.poll()
        self._next_notice.register(self._notices, select.POLLIN)

    def _own(self, descriptor: int) -> int:
        self._resources.callback(os.close, descriptor)
        return descriptor

    # -- start and end -----------------------------------------------------------------------------------------------

    def start(
        self, command: Sequence[str], library: Path | None, is_ready: Callable[[], bool], shared: Sequence[str]
    ) -> None:
        """Start the server. Besides its folder, it may change the real paths in ``shared``."""
        variables = ["TZ=UTC", f"SIM_SHARED={self._memory}", f"SIM_NOTICES={self._notices_of_server}"]
        variables.append(f"SIM_FOLDER={self._scratch.path}")
        # A file that does not exist yet can only be allowed with its folder.
        writable = [path if path.exists() else path.parent for path in map(Path, shared)]
        variables += [f"SIM_WRITABLE_{index}={path}" for index, path in enumerate([*_DEVICES, *writable])]
        if library is not None:
            variables.append(f"LD_PRELOAD={library}")
        inherited = [self._memory, self._notices_of_server]
        self._process = self._scratch.launch([*variables, *command], self._kill_with.name, inherited)
        self._pid = self._shared[_TURN] = self._process.pid
        self._threads = [self._pid]
        self._children_file = self._own(os.open(f"/proc/{self._pid}/task/{self._pid}/children", os.O_RDONLY))
        deadline = time.monotonic() + STEP_WITHIN_S
        while not is_ready():
            if self.exit_code is not None:
                raise SimError(f"{self._name} exited at its start with status {self.exit_code}: {self._scratch.log()}")
            if time.monotonic() > deadline:
                raise SimError(f"{self._name} did not start within {STEP_WITHIN_S} real seconds: {self._scratch.log()}")
            time.sleep(0.001)
            self.settle()
        self.settle()
        self._threads = [int(task.name) for task in Path(f"/proc/{self._pid}/task").iterdir()]
        self._background = set(self._status_files)

    @property
    def exit_code(self) -> int | None:
        return None if self._process is None else self._process.poll()

    def kill(self) -> None:
        """End the server without letting it save anything."""
        if self._process is not None and self.exit_code is None:
            self._process.send_signal(signal.SIGSTOP)
            for child in self._children():  # while their parent is stopped, it starts no others
                with suppress(ProcessLookupError):
                    os.kill(child, signal.SIGKILL)
            self._process.send_signal(self._kill_with)
            self._process.send_signal(signal.SIGCONT)
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(KILL_WITHIN_S)
            self._process.kill()
            self._process.wait()
        self._scratch.forget_server()
        for session in self._sessions:
            session.socket.close()
        for descriptor in self._status_files.values():
            os.close(descriptor)
        self._resources.close()

    # -- stimuli -----------------------------------------------------------------------------------------------------

    def set_clock(self, wall_ns: int, monotonic_ns: int) -> None:
        self._shared[_WALL] = wall_ns
        self._shared[_MONOTONIC] = monotonic_ns

    def next_timer(self, *, in_background: bool) -> int | None:
        """The monotonic time of the next timer of a background process, or of a session's own process."""
        if in_background and not self.is_preloaded:
            return self._shared[_MONOTONIC] + TICK_NS
        times = (due for (pid, _), due in self._timers.items() if (pid in self._background) == in_background)
        return min(times, default=None)

    def fire_timers(self) -> None:
        if not self.is_preloaded:
            self.settle()
        now = self._shared[_MONOTONIC]
        while due := [timer for timer, at in self._timers.items() if at <= now]:
            by_age = list(self._status_files)
            pid, number = min(due, key=lambda timer: (self._timers[timer], by_age.index(timer[0]), timer[1]))
            del self._timers[pid, number]
            self.signal(number, pid)

    def signal(self, number: int, pid: int | None = None) -> None:
        if self.exit_code is None:
            self._shared[_TURN] = pid or self._pid
            os.kill(pid or self._pid, number)
            self.settle()

    def connect(self) -> Session:
        self._shared[_NEWEST_SESSION] += 1
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        session = Session(self._shared[_NEWEST_SESSION], sock)
        self._sessions.append(session)
        self._shared[_TURN] = self._pid
        session.has_ended = session.socket.connect_ex(str(self._scratch.path / self._socket_name)) != 0
        self.settle()
        return session

    def send(self, session: Session, data: bytes) -> None:
        if not session.has_ended:
            self._shared[_TURN] = _ANY_PROCESS
            session.unsent += data
            session.write()
            self.settle()

    def disconnect(self, session: Session) -> None:
        self._shared[_TURN] = _ANY_PROCESS
        self._sessions.remove(session)
        session.socket.close()
        self.settle()

    # -- a step ------------------------------------------------------------------------------------------------------

    def settle(self) -> None:
        """Let the server work until it can do no more."""
        deadline = time.monotonic() + STEP_WITHIN_S
        while True:
            stopped = self._wait_for_sleep(deadline)
            if self._move_bytes():
                continue
            if not stopped:
                break
            self._shared[_TURN] = stopped[0]
            os.kill(stopped[0], signal.SIGCONT)
        if self._has_dialled:
            self._has_dialled = False
            raise NotSimulated(
                f"{self._name} has tried to connect to another server, as for replication or dblink. Its own "
                "connections are not simulated: run it as a Server(…, reaches=[…])"
            )

    def _move_bytes(self) -> bool:
        """Read and write on all sessions. Returns true as soon as that may have woken the server."""
        return any(session.read() or (session.unsent and session.write()) for session in self._sessions)

    def _wait_for_sleep(self, deadline: float) -> list[int]:
        """Wait until no process runs. Returns those that wait for their turn, the oldest first.

        One pass over the processes proves nothing, since a later one may wake an earlier one. Two passes do, if no
        process has been scheduled in between.
        """
        before = None
        while self.exit_code is None:
            if time.monotonic() > deadline:
                raise SimError(
                    f"{self._name} has worked on one request for {STEP_WITHIN_S} real seconds. Virtual time stands "
                    "still meanwhile, so no timeout can end it: look for an endless query or script"
                )
            has_news = self._read_notices()
            states = self._states()
            if states is None and (has_news or not self.is_preloaded):
                time.sleep(CHECK_AFTER_S)
            elif states is None:
                self._next_notice.poll(1)  # a process sends one just before it sleeps
            elif states == before and not has_news:
                self._forget_all_but(states.keys())
                return [pid for pid, state in states.items() if state.startswith(b"T")]
            before = states
        self._timers.clear()
        return []

    def _children(self) -> list[int]:
        listed = b""
        while page := os.pread(self._children_file, mmap.PAGESIZE, len(listed)):
            listed += page
        return [*map(int, listed.split())]

    def _states(self) -> dict[int, bytes] | None:
        """The state and the counts of context switches of each process, or ``None`` if one of them runs."""
        collecting = self._shared[_COLLECTING]
        states = {}
        for pid in (*self._threads, *self._children()):
            try:
                if pid not in self._status_files:
                    self._status_files[pid] = os.open(f"/proc/{pid}/status", os.O_RDONLY)
                status = os.pread(self._status_files[pid], 8192, 0)
            except FileNotFoundError, ProcessLookupError:
                return None
            state = status.partition(b"State:\t")[2][:1]
            if state not in b"STZ":  # Redis collects an ended child only at its next timer
                return None
            states[pid] = state + status[status.rfind(b"\nvoluntary_ctxt_switches") :]
        if collecting % 2 or collecting != self._shared[_COLLECTING]:
            return None  # the first process was in ``waitpid``, where it only seems to sleep
        return states

    def _forget_all_but(self, living: Set[int]) -> None:
        for pid in self._status_files.keys() - living:
            os.close(self._status_files.pop(pid))
        self._timers = {timer: due for timer, due in self._timers.items() if timer[0] in living}

    def _read_notices(self) -> bool:
        try:
            notices = os.read(self._notices, 4096 * _NOTICE.size)
        except BlockingIOError:
            return False
        self.is_preloaded = True
        for kind, target, name, value in _NOTICE.iter_unpack(notices):
            if kind == _TCP_OPTION:
                for session in self._sessions:
                    if session.number == target:
                        session.options[socket.IPPROTO_TCP, name] = value
            elif kind == _DIAL:
                self._has_dialled = True
            elif value < 0:
                self._timers.pop((target, name), None)
            else:
                self._timers[target, name] = value
        return True
