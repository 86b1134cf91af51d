"""Opens connections on the simulated network: TCP's handshake, with its retries, refusals and timeouts."""

import errno
from collections.abc import Callable
from functools import partial
from typing import Final

from gossamer.sim.base.occurrence import Occurrence
from gossamer.sim.machine.machine import ListeningPort, Machine, Process
from gossamer.sim.machine.network import HELD, Network
from gossamer.sim.machine.stream import SimConduit
from gossamer.transport.base import SECOND, Conduit, DialFailed, DialFault
from gossamer.transport.upkeep import UpkeepCall

SYN_AT_NS: Final = tuple(seconds * SECOND for seconds in (0, 1, 3, 7, 15, 31, 63))  # when a dial sends a SYN
SYN_BYTES: Final = 60
LOOPBACK_HOSTS: Final = ("127.0.0.1", "localhost", "::1")
ANY_HOSTS: Final = ("", "*", "0.0.0.0", "::")


def split(address: str) -> tuple[str, int]:
    """Return the host and port of ``HOST:PORT``. Raises ``ValueError`` for any other form."""
    host, colon, port = address.rpartition(":")
    if not colon or not port.isdigit() or int(port) > 65535:
        raise ValueError(f"an address must be HOST:PORT, got {address!r}")
    return host.strip("[]"), int(port)


class SelectivePort(ListeningPort):
    """A port that is open only at some of its machine's addresses."""

    def accepts(self, dialled: str) -> bool:
        raise NotImplementedError


class Dial:
    """One attempt to connect to an address. It calls ``on_done`` once, unless it is cancelled.

    A socket passes its own address as ``origin``, and the machine that it has looked up as ``target``.
    """

    def __init__(
        self,
        network: Network,
        process: Process,
        address: str,
        on_done: Callable[[Conduit | DialFailed], None],
        timeout_ns: int,
        *,
        origin: str | None = None,
        target: Machine | None = None,
    ) -> None:
        self._origin = origin
        self._timers: list[Occurrence] = []
        self._is_accepted = False  # so that a repeated SYN opens no second connection
        self._network = network
        self._process = process
        self._address = address
        self._on_done: Callable[[Conduit | DialFailed], None] | None = on_done  # None once finished or cancelled
        loop = network.loop
        try:
            host, self._port = split(address)
            if target is None:
                target = process.machine if host in LOOPBACK_HOSTS else network.machines.get(host)
            if target is None:
                target = next((machine for machine in network.machines.values() if machine.name == host), None)
        except ValueError as error:
            process.soon(partial(self._fail, DialFault.INVALID, str(error)))
            return
        # Nodes dial offline members nearly all the time, so their timers must not prevent the skipping of idle time.
        # The timers of a socket belong to the app, and are real deadlines.
        call = UpkeepCall if origin is None else partial
        self._timers.append(process.at(loop.now + timeout_ns, call(self._fail, DialFault.TIMEOUT, "no answer")))
        if target is None:
            process.at(loop.now + 3 * SECOND, call(self._fail, DialFault.UNREACHABLE, f"no host {host}"))
            return
        self._loopback = host in LOOPBACK_HOSTS or target is process.machine
        self._outbound = network.path(process.machine, target)
        self._inbound = network.path(target, process.machine)
        for wait in SYN_AT_NS:
            if wait < timeout_ns:
                self._timers.append(loop.at(loop.now + wait, call(self._send_syn), self._outbound.source))

    def cancel(self) -> None:
        self._on_done = None
        for timer in self._timers:
            timer.cancel()

    def _finish(self, outcome: Conduit | DialFailed) -> None:
        on_done = self._on_done
        self.cancel()
        if on_done is not None:
            on_done(outcome)

    def _fail(self, fault: DialFault, detail: str) -> None:
        self._finish(DialFailed(self._address, fault, detail))

    def _send_syn(self) -> None:
        if self._on_done is None or not self._process.alive:
            return
        network = self._network
        delay = self._outbound.judge(SYN_BYTES, network.frames)
        if delay == HELD:
            network.loop.at(network.loop.now + SECOND, self._send_syn, self._outbound.source)
        elif delay >= 0:
            network.loop.at(network.loop.now + delay, self._on_syn, self._outbound.source)

    def _on_syn(self) -> None:
        """Handle a SYN at the target: refuse it, or create both ends of the connection.

        The handshake has no third packet. The listener gets its end now, and the dialer when the answer arrives.
        """
        if self._on_done is None or self._is_accepted or self._outbound.severed():
            return
        network = self._network
        loop = network.loop
        if network.is_firewalled(self._outbound.sender, self._outbound.receiver):
            return
        delay = self._inbound.judge(SYN_BYTES, network.frames)
        if delay < 0 or self._inbound.severed():
            return  # the answer is lost, and the next SYN tries again
        listener = self._outbound.receiver.listeners.get(self._port)
        if listener is None or not self._reaches(listener):
            refusal = DialFailed(self._address, DialFault.REFUSED, f"nobody listens at {self._address}")
            loop.at(loop.now + delay, partial(self._on_answer, refusal), self._inbound.source)
            return
        self._is_accepted = True
        self._outbound.dials += 1
        label = f"{self._outbound.name}#{self._outbound.dials}"
        # Both ends get the same channel binding. On a real connection, that is a hash of the TLS certificate.
        binding = network.seed.digest(f"binding/{label}")
        near = SimConduit(self._process, self._address, binding, self._outbound, label)
        origin = self._origin or f"{self._process.machine.address}:{self._process.machine.free_port()}"
        far = SimConduit(listener.process, origin, binding, self._inbound, label)
        near.flow.far = far
        far.flow.far = near
        network.trace.record(loop.now, self._outbound.name, f"open {label}")
        listener.process.call(listener.on_conduit, far)
        answer = partial(self._on_answer, near)
        arrives = loop.now + delay
        far.flow._last_arrival = arrives  # later data from the listener must not overtake this answer
        loop.at(arrives, answer, self._inbound.source)

    def _reaches(self, listener: ListeningPort) -> bool:
        if not listener.process.alive or (listener.loopback_only and not self._loopback):
            return False
        return not isinstance(listener, SelectivePort) or listener.accepts(self._address)

    def _on_answer(self, outcome: SimConduit | DialFailed) -> None:
        if self._on_done is None:
            if isinstance(outcome, SimConduit):
                outcome.close("no longer wanted")
        else:
            self._process.call(self._finish, outcome)


class SimTransport:
    """``transport.base.Transport`` for one process."""

    def __init__(self, network: Network, process: Process) -> None:
        self._network = network
        self._process = process

    async def listen(self, address: str, on_conduit: Callable[[Conduit], None]) -> ListeningPort:
        host, port = split(address)
        machine = self._process.machine
        if host not in (*ANY_HOSTS, *LOOPBACK_HOSTS, machine.address):
            raise OSError(errno.EADDRNOTAVAIL, f"{machine.name} has no address {host}")
        if port == 0:
            port = machine.free_port()
        if port in machine.listeners:
            raise OSError(errno.EADDRINUSE, f"port {port} of {machine.name} is taken")
        return ListeningPort(self._process, port, host in LOOPBACK_HOSTS, on_conduit)

    def dial(self, address: str, on_done: Callable[[Conduit | DialFailed], None], timeout_ns: int) -> Dial:
        return Dial(self._network, self._process, address, on_done, timeout_ns)
