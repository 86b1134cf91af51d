"""The kernels of a world's machines: their open sockets and bound ports."""

from __future__ import annotations

import errno
import itertools
import socket
from asyncio import sslproto
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol

from sim.base.occurrence import OWNER
from sim.machine.machine import Machine, Process
from sim.machine.network import Network
from sim.machine.stream import Flow
from sim.sockets.connection import os_error
from sim.sockets.names import ANY, LOOPBACK, Address, Resolver, is_loopback

if TYPE_CHECKING:
    from sim.sockets.base_socket import SimSocket

FIRST_DESCRIPTOR: Final = 1 << 30  # above all real ones, so a system call that gets one fails
OUTSIDER: Final = ("the-test", "10.255.0.1")


class Thread(Protocol):
    """What a socket needs of a simulated thread."""

    def wake(self) -> None: ...

    def wait(self, is_ready: Callable[[], object], seconds: float | None) -> bool: ...


class Waitable:
    """Something at which threads block, each until its own condition is true."""

    def __init__(self) -> None:
        self.waiting: dict[Thread, Callable[[], object]] = {}

    def wake_waiting(self) -> None:
        for thread, is_ready in self.waiting.items():
            if is_ready():
                thread.wake()


class Kernel:
    """The sockets of one machine, until its power is cut."""

    def __init__(self, kernels: Kernels, machine: Machine) -> None:
        self.kernels = kernels
        self.network = kernels.network
        self.machine = machine
        self.process = Process(machine)  # its own: a kernel accepts and acknowledges while the program is paused
        self.sockets: dict[SimSocket, None] = {}
        self.datagram_numbers = kernels.datagram_numbers[machine]
        self._bound: dict[tuple[int, int], list[SimSocket]] = {}  # by type and port
        self._lingering: deque[Flow] = deque()

    def bound_to(self, kind: int, port: int) -> list[SimSocket]:
        return self._bound.get((kind, port), [])

    def bind(self, sock: SimSocket, host: str, port: int) -> Address:
        """Reserve the address, with a free port for 0."""
        if host not in (ANY, self.machine.address) and not is_loopback(host):
            raise os_error(errno.EADDRNOTAVAIL)
        ports = [port] if port else (self.machine.free_port() for _ in range(len(self._bound) + 1024))
        for candidate in ports:
            if self._is_free(sock, host, candidate):
                self._bound.setdefault((sock.type, candidate), []).append(sock)
                return host, candidate
        raise os_error(errno.EADDRINUSE)

    def _is_free(self, sock: SimSocket, host: str, port: int) -> bool:
        others = self.bound_to(sock.type, port)
        if not others:
            return sock.type != socket.SOCK_STREAM or port not in self.machine.doors  # a node may listen there
        return not any(
            other.family == sock.family
            and (host == ANY or other.local[0] in (ANY, host))
            and not (sock.shares_port() and other.shares_port())
            for other in others
        )

    def route(self, host: str) -> tuple[Machine | None, str]:
        """The machine at ``host``, and the address from which this one sends to it."""
        if host == ANY or is_loopback(host):
            return self.machine, LOOPBACK
        return self.kernels.resolver.machine_at(host), self.machine.address

    def add(self, sock: SimSocket) -> int:
        """Return a descriptor for a new socket. None is used twice."""
        descriptor = next(self.kernels.descriptors)
        self.sockets[sock] = None
        self.kernels.sockets[descriptor] = sock
        return descriptor

    def replace(self, old: SimSocket, new: SimSocket) -> None:
        """Give the descriptor and the port of ``old`` to ``new``."""
        self.sockets[new] = self.sockets.pop(old)
        self.kernels.sockets[new.fileno()] = new
        bound = self.bound_to(old.type, old.local[1])
        bound[:] = [new if sock is old else sock for sock in bound]

    def remove(self, sock: SimSocket) -> None:
        del self.sockets[sock]
        del self.kernels.sockets[sock.fileno()]
        self.kernels.transports.pop(sock.fileno(), None)
        key = sock.type, sock.local[1]
        if sock in self.bound_to(*key):
            self._bound[key].remove(sock)
            if not self._bound[key]:
                del self._bound[key]

    def linger(self, flow: Flow) -> None:
        """Remember that a closed connection may still retransmit, which a power cut has to stop."""
        while self._lingering and self._lingering[0].halted:
            self._lingering.popleft()
        self._lingering.append(flow)

    def close_sockets(self) -> None:
        """The program has ended. None of its code runs."""
        for sock in list(self.sockets):
            transport = self.kernels.transports.get(sock.fileno())
            self.network.loop.graveyard += [transport, sock.reader, sock.writer]
            if transport is not None:
                _disarm(transport)
            sock.release()

    def cut_power(self) -> None:
        self.process.alive = self.process.running = False
        for conduit in self.process.conduits:
            conduit.abandon(power=True)
        for flow in self._lingering:
            flow.halt()
        self.close_sockets()


def _disarm(transport: Any) -> None:
    """Mark one of asyncio's transports as closed, so that no finalizer warns of it."""
    transport._sock = None
    transport._closing = True
    transport._conn_lost = 1
    protocol: Any = transport.get_protocol()
    if isinstance(protocol, sslproto.SSLProtocol) and protocol._app_transport is not None:
        protocol._app_transport._closed = True


class Kernels:
    """All kernels of a world. The test's own coroutines have a machine too, which is on no side of any partition."""

    def __init__(self, network: Network, caller: Callable[[], Thread]) -> None:
        self.network = network
        self._caller = caller
        self._outsider = Machine(*OUTSIDER, network.loop, network.seed)
        self.resolver = Resolver(network, self._outsider)
        self.descriptors = itertools.count(FIRST_DESCRIPTOR)
        self.datagram_numbers: defaultdict[Machine, Iterator[int]] = defaultdict(itertools.count)
        self.sockets: dict[int, SimSocket] = {}  # the open ones, by descriptor
        self.transports: dict[int, Any] = {}  # asyncio enters them
        self._kernels: dict[Machine, Kernel] = {}
        network.on_process_end.append(self._on_process_end)

    def current_machine(self) -> Machine:
        """The machine of the calling code."""
        owner = OWNER.get()
        return owner.machine if isinstance(owner, Process) else self._outsider

    def wait(self, places: Sequence[Waitable], is_ready: Callable[[], object], seconds: float | None) -> bool:
        """Block the calling thread until ``is_ready()``, which ``places`` may change. False after ``seconds``."""
        if not self.network.loop.is_running():
            raise RuntimeError(
                "a simulated socket blocks only while time passes: "
                "call it with world.run_in(host, asyncio.to_thread(function))"
            )
        thread = self._caller()
        for place in places:
            place.waiting[thread] = is_ready
        try:
            return thread.wait(is_ready, seconds)
        finally:
            for place in places:
                del place.waiting[thread]

    def of(self, machine: Machine) -> Kernel:
        if machine not in self._kernels:
            self._kernels[machine] = Kernel(self, machine)
        return self._kernels[machine]

    def _on_process_end(self, machine: Machine, power: bool) -> None:
        if machine not in self._kernels:
            return
        if power:
            self._kernels.pop(machine).cut_power()
        else:
            self._kernels[machine].close_sockets()

    def close(self) -> None:
        for machine in list(self._kernels):
            self._on_process_end(machine, power=True)
