"""The kernel of each simulated machine, with its descriptors and ports, and the base class of its sockets."""

from __future__ import annotations

import _socket
import errno
import itertools
import socket
import struct
from asyncio import sslproto
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NoReturn, Protocol, Self, TypeVar

from sim.base.errors import NotSimulated
from sim.base.occurrence import OWNER
from sim.machine.machine import Machine, Process
from sim.machine.network import Network
from sim.machine.stream import WINDOW_BYTES, Flow
from sim.sockets.connection import os_error
from sim.sockets.names import ANY, LOOPBACK, Address, Resolver, in_family, is_loopback
from sim.sockets.watcher import Watcher

T = TypeVar("T")

FIRST_DESCRIPTOR: Final = 1 << 30  # above all real ones, so a system call that gets one fails
OUTSIDER: Final = ("the-test", "10.255.0.1")  # the name and address of the test's own machine
MSG_DONTWAIT: Final[int] = getattr(socket, "MSG_DONTWAIT", 0)
SO_REUSEPORT: Final[int] = getattr(socket, "SO_REUSEPORT", 0)
BUFFER_SIZES: Final = {(socket.SOL_SOCKET, socket.SO_SNDBUF), (socket.SOL_SOCKET, socket.SO_RCVBUF)}


class Thread(Protocol):
    """The interface through which a socket blocks and wakes a simulated thread."""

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
        # Connections belong to a process of the kernel's own, so that they are accepted and acknowledged while the
        # program is paused.
        self.process = Process(machine)
        self.sockets: dict[SimSocket, Process | None] = {}  # with the process that has opened each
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
                return Address(host, candidate)
        raise os_error(errno.EADDRINUSE)

    def _is_free(self, sock: SimSocket, host: str, port: int) -> bool:
        others = self.bound_to(sock.type, port)
        if not others:
            return sock.type != socket.SOCK_STREAM or port not in self.machine.listeners  # a node may listen there
        return not any(
            other.family == sock.family
            and (host == ANY or other.local.host in (ANY, host))
            and not (sock.shares_port() and other.shares_port())
            for other in others
        )

    def route(self, host: str) -> tuple[Machine | None, str]:
        """The machine at ``host``, and the address from which this one sends to it."""
        if host == ANY or is_loopback(host):
            return self.machine, LOOPBACK
        return self.kernels.resolver.machine_at(host), self.machine.address

    def add(self, sock: SimSocket) -> int:
        """Return a descriptor for a new socket. Descriptors are never reused."""
        descriptor = next(self.kernels.descriptors)
        owner = OWNER.get()
        self.sockets[sock] = owner.leader if isinstance(owner, Process) else None
        self.kernels.sockets[descriptor] = sock
        return descriptor

    def replace(self, old: SimSocket, new: SimSocket) -> None:
        """Give the descriptor and the port of ``old`` to ``new``."""
        self.sockets[new] = self.sockets.pop(old)
        self.kernels.sockets[new.fileno()] = new
        bound = self.bound_to(old.type, old.local.port)
        bound[:] = [new if sock is old else sock for sock in bound]

    def remove(self, sock: SimSocket) -> None:
        del self.sockets[sock]
        del self.kernels.sockets[sock.fileno()]
        self.kernels.transports.pop(sock.fileno(), None)
        key = sock.type, sock.local.port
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
        """Close the sockets of ended programs, without running any of their code."""
        for sock, owner in list(self.sockets.items()):
            if self.process.alive and owner is not None and owner.alive:
                continue
            transport = self.kernels.transports.get(sock.fileno())
            self.network.loop.graveyard += [transport, sock.reader, sock.writer]
            if transport is not None:
                _disarm(transport)
            sock.release()

    def cut_power(self) -> None:
        self.process.alive = False
        self.process.running = False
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
        self._outsider = Machine(*OUTSIDER, network.loop, network.seed, trace=lambda text: None)
        self.resolver = Resolver(network, self._outsider)
        self.descriptors = itertools.count(FIRST_DESCRIPTOR)
        self.datagram_numbers: defaultdict[Machine, Iterator[int]] = defaultdict(itertools.count)
        self.sockets: dict[int, SimSocket] = {}  # the open ones, by descriptor
        self.transports: dict[int, Any] = {}  # by descriptor; asyncio's transports add themselves
        self._kernels: dict[Machine, Kernel] = {}
        network.on_process_end.append(self._on_process_end)

    def current_machine(self) -> Machine:
        owner = OWNER.get()
        return owner.machine if isinstance(owner, Process) else self._outsider

    def wait(self, places: Sequence[Waitable], is_ready: Callable[[], object], seconds: float | None) -> bool:
        """Block the calling thread until ``is_ready()``. Returns false after ``seconds``.

        The condition is checked again whenever one of ``places`` changes.
        """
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


class SimSocket(socket.socket, Waitable):
    """A socket without a real descriptor, so an inherited method fails with ``EBADF`` and reaches no network."""

    # Plain attributes hide the read-only ones of the base class.
    family: socket.AddressFamily = socket.AF_INET
    type: socket.SocketKind = socket.SOCK_STREAM
    proto: int = 0
    timeout: float | None = None

    def __init__(self, *args: object, **options: object) -> None:
        """Python calls this with the arguments of ``socket.socket(...)``, after ``open`` has made the socket."""

    @classmethod
    def open(cls, kernel: Kernel, family: int, proto: int) -> Self:
        sock = _socket.socket.__new__(cls)
        sock.family = socket.AddressFamily(family)
        sock.proto = proto
        sock._set_up(kernel)
        return sock

    def _set_up(self, kernel: Kernel) -> None:
        Waitable.__init__(self)
        self.kernel = kernel
        self.is_open = True
        self._is_closing = False
        self._before_close: list[Callable[[], None]] = []  # one for each blocked call
        self.timeout = socket.getdefaulttimeout()
        self.local = Address(ANY, 0)  # the port is 0 until the socket is bound
        self.peer: Address | None = None
        self.reader: Watcher | None = None
        self.writer: Watcher | None = None
        self._options: dict[tuple[int, int], Any] = {}  # by level and option
        self._error = 0  # the pending ``errno``, as in ``SO_ERROR``
        self._io_refs = 0  # the inherited ``close`` and ``makefile`` need this and ``_closed``
        self._closed = False
        self._descriptor = kernel.add(self)

    def is_readable(self) -> bool:
        raise NotImplementedError

    def is_writable(self) -> bool:
        raise NotImplementedError

    def _on_change(self) -> None:
        if self.reader is not None:
            self.reader.poll()
        if self.writer is not None:
            self.writer.poll()
        if self.waiting:
            self.wake_waiting()

    def _check_open(self) -> None:
        if not self.is_open:
            raise os_error(errno.EBADF)

    def call_when(
        self, is_ready: Callable[[], bool], finish: Callable[[], T], flags: int = 0, began: int | None = None
    ) -> T:
        """Return ``finish()``, in blocking mode once ``is_ready()``. The timeout counts from ``began``, or from now."""
        self._check_open()
        if self.timeout == 0 or flags & MSG_DONTWAIT or is_ready():
            return finish()
        outcome: T | OSError = os_error(errno.EBADF)  # counts only if another thread closes the socket meanwhile

        def finish_if_ready() -> None:
            nonlocal outcome
            try:
                if self.is_open and is_ready():
                    outcome = finish()
            except OSError as error:
                outcome = error

        left_s = self.timeout
        if left_s is not None and began is not None:
            left_s -= (self.kernel.network.loop.now - began) / 1e9
        self._before_close.append(finish_if_ready)
        try:
            if not self.kernel.kernels.wait([self], lambda: not self.is_open or is_ready(), left_s):
                raise TimeoutError("timed out")
        finally:
            self._before_close.remove(finish_if_ready)
        if self.is_open:
            return finish()
        if isinstance(outcome, OSError):
            raise outcome
        return outcome

    def has_error(self) -> bool:
        return bool(self._error)

    def _take_error(self) -> int:
        error = self._error
        self._error = 0
        return error

    def fileno(self) -> int:
        return self._descriptor if self.is_open else -1

    def release(self) -> None:
        """Close the descriptor. The inherited ``close`` calls this once the files of ``makefile`` are closed too."""
        if not self.is_open:
            return
        self.kernel.remove(self)
        self.is_open = False
        for watcher in (self.reader, self.writer):
            if watcher is not None:
                watcher.handle.cancel()
        self.reader = None
        self.writer = None
        self.wake_waiting()

    def _real_close(self) -> None:
        # On Linux, a call that a shutdown or data has woken completes, even if its thread runs only after the close.
        self._is_closing = True
        for finish_if_ready in self._before_close:
            finish_if_ready()
        self.release()

    def dup(self) -> NoReturn:
        raise NotSimulated("socket.dup and socket.detach are not simulated: pass the socket itself")

    def detach(self) -> int:
        return self.dup() if self.is_open else -1  # ``SSLSocket`` calls it after it has taken over

    # -- addresses ---------------------------------------------------------------------------------------------------

    def _resolve(self, address: Any) -> Address:
        host, port = address[:2]
        if not 0 <= port <= 0xFFFF:
            raise OverflowError("port must be 0-65535.")
        return Address(self.kernel.kernels.resolver.gethostbyname(host), port)

    def bind(self, address: Any) -> None:
        self._check_open()
        if self.local.port:
            raise os_error(errno.EINVAL)
        self.local = self.kernel.bind(self, *self._resolve(address))

    def _ensure_port(self) -> None:
        if not self.local.port:
            self.local = self.kernel.bind(self, ANY, 0)

    def _connect(self, address: Any) -> None:
        raise NotImplementedError

    def connect(self, address: Any) -> None:
        self._connect(address)

    def connect_ex(self, address: Any) -> int:
        try:
            self._connect(address)
        except OSError as error:
            return error.errno or errno.EAGAIN  # a timeout has no number
        return 0

    def getsockname(self) -> Any:
        self._check_open()
        return in_family(self.family, self.local)

    def getpeername(self) -> Any:
        self._check_open()
        if self.peer is None:
            raise os_error(errno.ENOTCONN)
        return in_family(self.family, self.peer)

    # -- options -----------------------------------------------------------------------------------------------------

    def setsockopt(self, level: int, option: int, value: Any, length: int = 0) -> None:
        self._check_open()
        self._options[level, option] = value

    def getsockopt(self, level: int, option: int, length: int = 0) -> Any:
        self._check_open()
        if (level, option) == (socket.SOL_SOCKET, socket.SO_ERROR):
            return self._take_error()
        if (level, option) == (socket.SOL_SOCKET, socket.SO_TYPE):
            return self.type
        if (level, option) in self._options:
            return self._options[level, option]
        if (level, option) in BUFFER_SIZES:  # programs such as waitress send and receive in parts of this size
            return struct.pack("i", WINDOW_BYTES)[:length] if length else WINDOW_BYTES
        return bytes(length) if length else 0

    def shares_port(self) -> bool:
        return bool(self.getsockopt(socket.SOL_SOCKET, SO_REUSEPORT))

    def settimeout(self, timeout: float | None) -> None:
        if timeout is not None and timeout < 0:
            raise ValueError("Timeout value out of range")
        self.timeout = None if timeout is None else float(timeout)

    def gettimeout(self) -> float | None:
        return self.timeout

    def setblocking(self, flag: bool) -> None:
        self.timeout = None if flag else 0.0

    def getblocking(self) -> bool:
        return self.timeout != 0

    def set_inheritable(self, inheritable: bool) -> None:
        """Do nothing, since there are no child processes."""

    def get_inheritable(self) -> bool:
        return False

    # -- other forms of ``send`` and ``recvfrom`` --------------------------------------------------------------------

    def sendall(self, data: Any, flags: int = 0) -> None:
        rest = memoryview(bytes(data))
        began = self.kernel.network.loop.now
        while rest:
            rest = rest[self._send_some(rest, flags, began) :]

    def _send_some(self, data: Any, flags: int, began: int | None = None) -> int:
        self._check_open()
        return self.send(data, flags)

    def sendmsg(self, buffers: Iterable[Any], ancillary: object = (), flags: int = 0, address: Any = None) -> int:
        parts = list(buffers)
        data = parts[0] if len(parts) == 1 else b"".join(parts)
        return self.send(data, flags) if address is None else self.sendto(data, flags, address)

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        count, _ = self.recvfrom_into(buffer, nbytes, flags)
        return count

    def recvfrom_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> tuple[int, Any]:
        view = memoryview(buffer).cast("B")
        data, address = self.recvfrom(nbytes or len(view), flags)
        view[: len(data)] = data
        return len(data), address
