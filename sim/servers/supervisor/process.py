"""The other side of ``supervisor.c``: one run of any server, in steps during which virtual time stands still.

Call everything here inside ``SimLoop.outside``.
"""

import os
import select
import socket
import struct
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Any

from gossamer.sim.base.errors import SimError
from gossamer.sim.servers.gateway import LATENESS
from gossamer.sim.servers.lockstep import STEP_WITHIN_S
from gossamer.sim.servers.scratch import Scratch
from gossamer.sim.servers.session import Session
from gossamer.sim.servers.supervisor.requirements import refusal, supervisor_program
from gossamer.sim.servers.supervisor.sockets import LOOPBACK, Address, Reply, ServerSockets
from gossamer.sim.servers.transcript import Event, Kind, Transcript
from gossamer.transport.base import MILLISECOND, SECOND

UPTIME_NS = 1000 * SECOND  # of the server's machine when the world begins
GRAIN_NS = MILLISECOND  # timers fire at multiples of this, or Go's, of 20 us, would each take a step
FIRST_ALIAS = IPv4Address("198.18.0.1")  # of the hosts in ``reaches``, in a range that is reserved for tests

# The layouts and numbers of base.h, sockets.h and supervisor.c
_STEP = struct.Struct("4q")
_MESSAGE = struct.Struct("6q256s")
_REPLY = struct.Struct("3q256s")
_STEP_DONE, _SOCKET_CALL, _REFUSED, _PREEMPTED, _UNKNOWN_WAIT, _REAL_TIMER = range(6)
_NEVER = (1 << 63) - 1
_DOUBTS = {
    _PREEMPTED: "a thread has computed for 5 CPU seconds without a system call, and had to be interrupted",
    _UNKNOWN_WAIT: "a thread has waited in the system call {}, which the simulator does not know",
    _REAL_TIMER: "it has set a timer that follows the real CPU time",
}


@dataclass(frozen=True)
class Launch:
    """What to run. ``ports`` are those on which it is expected to listen."""

    label: str  # the server and its host, for messages
    host: str
    command: Sequence[str]
    environ: Mapping[str, str]
    ports: Sequence[int] = ()
    reaches: Sequence[tuple[str, int]] = ()


class Supervisor:
    """One run of a server, from its start to its exit. The folder "data" of ``scratch`` is the server's own.

    ``warn`` takes a subject and a text, or ``None`` if a warning no longer holds.
    """

    def __init__(
        self,
        launch: Launch,
        scratch: Scratch,
        seed: int,
        transcript: Transcript,
        warn: Callable[[str, str | None], None],
    ) -> None:
        self.exit_code: int | None = None  # -N after the signal N
        self.open_ports: set[int] = set()
        self.dialed: list[tuple[tuple[str, int], Session]] = []  # by the server; the caller takes them out
        self.closed: set[Session] = set()  # those whose end the server has closed, or has shut down after its peer
        self.launch = launch
        self.scratch = scratch
        self._transcript = transcript
        self._warn = warn
        self._wall_ns = self._now_ns = 0
        self._due: int | None = -UPTIME_NS  # the time of the next step
        self._is_busy = False  # whether that step continues its work, instead of firing a timer
        self._sessions: dict[int, Session] = {}  # by descriptor, the oldest first
        self._finished: set[Session] = set()  # those whose peer sends no more, which the server has yet to learn
        self._unread = select.poll()
        self._resources = ExitStack()
        with ExitStack() as on_error:
            on_error.callback(self._resources.close)
            self._sockets = self._create_network()
            self._control, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            self._resources.enter_context(self._control).settimeout(STEP_WITHIN_S)
            with theirs:
                self._process = self._start(theirs.fileno(), seed)
            on_error.pop_all()

    # -- start and end -----------------------------------------------------------------------------------------------

    def _create_network(self) -> ServerSockets:
        launch = self.launch
        ips = {"localhost": LOOPBACK, launch.host: LOOPBACK}
        for host, _ in launch.reaches:
            ips.setdefault(host, _as_ip(host) or FIRST_ALIAS + len(ips))
        lines = [f"127.0.0.1 localhost {launch.host}", *(f"{ip} {host}" for host, ip in ips.items() if ip != LOOPBACK)]
        (self.scratch.path / "hosts").write_text("\n".join(lines) + "\n", encoding="utf-8")
        folder = self.scratch.clear("sockets")
        folder.mkdir()
        routes = {Address(ips[host], port): (host, port) for host, port in launch.reaches}
        sockets = ServerSockets(folder, launch.ports, routes, {ip: host for host, ip in ips.items()}, self._warn)
        self._resources.callback(sockets.close)
        return sockets

    def _start(self, control: int, seed: int) -> subprocess.Popen[bytes]:
        launch = self.launch
        program = str(supervisor_program(launch.label))
        variables = [f"{name}={value}" for name, value in launch.environ.items()]
        command = [program, str(control), str(seed), launch.host, *variables, "--", *launch.command]
        return self.scratch.launch(command, "SIGTERM", [control])

    def kill(self) -> None:
        """End all processes of the server, without letting them save anything."""
        self._control.close()  # in case it has not come far enough to handle the signal
        self._process.terminate()
        self._process.wait()
        self.scratch.forget_server()
        self._transcript.logs[self.launch.label] = self.scratch.log()
        for session in self._sessions.values():
            session.socket.close()
        self._resources.close()

    def run_alone(self, begin_ns: int, end_ns: int, wall_offset_ns: int) -> None:
        """Start the server at a time of its own, and run it without a world until ``end_ns`` or its exit."""
        now: int | None = begin_ns
        ready_at = None
        while now is not None and now < end_ns:
            self.set_clock(now + wall_offset_ns, now)
            self.settle()
            if ready_at is None and self.launch.ports and self.open_ports.issuperset(self.launch.ports):
                ready_at = now
            idle_ns = 0 if ready_at is None or self._is_busy else now - ready_at
            now = None if self._due is None else max(self._due, now + round(LATENESS * idle_ns))

    # -- stimuli -----------------------------------------------------------------------------------------------------

    def set_clock(self, wall_ns: int, monotonic_ns: int) -> None:
        self._wall_ns = wall_ns
        self._now_ns = monotonic_ns

    def next_timer(self, *, in_background: bool) -> int | None:
        return self._due if in_background != self._is_busy else None

    def fire_timers(self) -> None:
        if self._due is not None and self._due <= self._now_ns:
            self._settle(has_event=False)

    def signal(self, number: int) -> None:
        self._record("input", f"gets the signal {number}")
        self._settle(has_event=False, signal=number)

    def connect(self, port: int) -> Session:
        session = self._sockets.connect(port)
        self._record("input", f"gets connection {session.number} on port {port}")
        self._add(session)
        self.settle()
        return session

    def send(self, session: Session, data: bytes) -> None:
        self._record("input", f"receives on connection {session.number}", data)
        if session not in self.closed:
            session.unsent += data
            self._write(session)
            self.settle()

    def finish(self, session: Session) -> None:
        """Let the server read the end of the stream, after all that is unsent. It may still answer."""
        self._record("input", f"receives the end of connection {session.number}")
        if session not in self.closed:
            self._finished.add(session)
            self._write(session)
            self.settle()

    def disconnect(self, session: Session) -> None:
        self._record("input", f"loses connection {session.number}")
        with suppress(KeyError):
            self._unread.unregister(session.socket)
        del self._sessions[session.socket.fileno()]
        self._finished.discard(session)
        self.closed.discard(session)
        session.socket.close()
        self.settle()

    def _record(self, kind: Kind, text: str, data: bytes = b"") -> None:
        self._transcript.add(Event(self._now_ns, self.launch.label, kind, text, data))

    # -- a step ------------------------------------------------------------------------------------------------------

    def settle(self) -> None:
        """Let the server work until it can do no more."""
        self._settle(has_event=True)

    def _settle(self, *, has_event: bool, signal: int = 0) -> None:
        self._take_step(has_event, signal)
        while self._move_bytes():
            self._take_step(has_event=True)
        self.open_ports = self._sockets.open_ports()
        if self.exit_code is not None:
            self._record("output", f"has exited with status {self.exit_code}")
        elif self._due is not None:
            self._record("timer", f"sleeps until {self._due / 1e9:.3f} s")

    def _take_step(self, has_event: bool, signal: int = 0) -> None:
        self._tell(_STEP.pack(self._wall_ns, self._now_ns + UPTIME_NS, signal, has_event))
        while True:
            kind, values, data, descriptors = self._next_message()
            if kind == _STEP_DONE:
                break
            if kind == _SOCKET_CALL:
                self._on_socket_call(values, data, descriptors)
            elif kind == _REFUSED:
                path = os.fsdecode(data)
                self._warn(f"address {path}", f"could not use {path!r}, which belongs to the real machine")
            else:
                self._warn(f"doubt {kind}", f"may not repeat, because {_DOUBTS[kind].format(values[0])}")
        due, is_busy, exit_code, _ = values
        self._due = None if due == _NEVER else -(-(due - UPTIME_NS) // GRAIN_NS) * GRAIN_NS
        self._is_busy = bool(is_busy)
        self.exit_code = None if exit_code == _NEVER else exit_code

    def _on_socket_call(self, values: Sequence[int], data: bytes, descriptors: Sequence[int]) -> None:
        try:
            reply = self._sockets.on_call(values[0], values[1:], data, descriptors)
        finally:
            for descriptor in descriptors:  # before the reply, or the server could close a socket that then stays open
                os.close(descriptor)
        result, output = reply or Reply()
        self._tell(_REPLY.pack(reply is not None, result, len(output), output))
        while self._sockets.dialed:
            target, session = self._sockets.dialed.popleft()
            self._record("output", f"opens connection {session.number} to {target[0]}:{target[1]}")
            self._add(session)
            self.dialed.append((target, session))

    def _tell(self, message: bytes) -> None:
        with suppress(ConnectionError):  # the next message then has the cause
            self._control.send(message, socket.MSG_NOSIGNAL)

    def _next_message(self) -> tuple[int, list[Any], bytes, list[int]]:
        try:
            message, descriptors, _, _ = socket.recv_fds(self._control, _MESSAGE.size, 2)
        except ConnectionError:
            message = b""
        except TimeoutError:
            raise SimError(
                f"{self.launch.label} has worked on one step for {STEP_WITHIN_S} real seconds. Virtual time stands "
                "still meanwhile, so no timeout can end it: look for an endless query or script"
            ) from None
        if not message:
            raise refusal(self.launch.label, self._process.wait(), self.scratch.log())
        kind, *values, size, data = _MESSAGE.unpack(message)
        return kind, values, data[:size], descriptors

    # -- bytes -------------------------------------------------------------------------------------------------------

    def _add(self, session: Session) -> None:
        self._sessions[session.socket.fileno()] = session
        if session.has_ended:
            self.closed.add(session)
        else:
            self._unread.register(session.socket, select.POLLIN)

    def _move_bytes(self) -> bool:
        """Read and write on all sessions. Returns whether that may let the server continue."""
        events = dict(self._unread.poll(0))
        has_moved = False
        for descriptor, session in self._sessions.items():
            if descriptor in events:
                has_moved |= self._read(session, is_closed=bool(events[descriptor] & select.POLLHUP))
            if session.unsent:
                has_moved |= self._write(session)
        return has_moved

    def _read(self, session: Session, *, is_closed: bool) -> bool:
        if size := session.read():
            self._record("output", f"sends on connection {session.number}", bytes(session.received[-size:]))
        if session.has_ended:
            self._record("output", f"ends connection {session.number}")
            self._unread.modify(session.socket, 0)  # a hang-up is still reported
        if session.has_ended and is_closed:
            self._unread.unregister(session.socket)
            self.closed.add(session)
        return size > 0

    def _write(self, session: Session) -> bool:
        has_moved = bool(session.unsent) and session.write()
        if session in self._finished and not session.unsent:
            self._finished.remove(session)
            session.socket.shutdown(socket.SHUT_WR)
        return has_moved


def _as_ip(host: str) -> IPv4Address | None:
    try:
        return IPv4Address(host)
    except ValueError:
        return None
