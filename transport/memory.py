"""Links nodes in one process without sockets, for tests and examples. Handshake and lanes are the real ones.

A ``MemoryNetwork`` knows hosts by name, and each node gets a ``MemoryTransport(network, host)``. Messages arrive in
order, in a later turn of the loop and after ``delay_ns()``. About ``wire_bytes`` pass in each turn and direction.

``partition`` separates two hosts silently, like a pulled cable. Their messages wait, and arrive after ``heal`` unless
one end has given up. ``reset`` closes their connections.
"""

import errno
import hashlib
from collections import deque
from collections.abc import Callable

from gossamer.transport.base import Conduit, DialFailed, DialFault, Env, Listener, Timer, ignore

WIRE_BYTES = 256 << 10  # delivered in one turn of the loop; about the size of a socket's buffer
FIRST_PORT = 40_000


def _split(address: str) -> tuple[str, int] | None:
    host, colon, port = address.rpartition(":")
    return (host, int(port)) if host and colon and port.isdigit() and int(port) < 65536 else None


class MemoryConduit:
    """A ``Conduit`` that passes its messages directly to the other end of a pair."""

    is_far = False
    is_linked = False

    def __init__(self, network: MemoryNetwork, host: str, remote: str, binding: bytes) -> None:
        self.remote = remote
        self.binding = binding
        self.on_message: Callable[[bytes], None] = ignore
        self.on_part: Callable[[], None] = ignore  # never called, since messages arrive whole
        self.on_drained: Callable[[], None] = ignore
        self.on_close: Callable[[str], None] = ignore
        self.host = host
        self.other = self  # the other end, which the network sets when both exist
        self._network = network
        self._queue = deque[bytes | None]()  # None marks the end of the stream
        self._backlog = 0
        self._is_open = True
        self._is_pumping = False  # a call of ``_pump`` is scheduled

    @property
    def backlog(self) -> int:
        return self._backlog

    def send(self, message: bytes) -> None:
        if self._is_open:
            self._queue.append(message)
            self._backlog += len(message)
            self.pump_soon()

    def close(self, reason: str = "closed") -> None:
        if self._is_open:
            self._is_open = False
            self._queue.append(None)
            self.pump_soon()
            self._network.soon(lambda: self._closed(reason))

    def reset(self, reason: str = "reset") -> None:
        """Break the connection. Messages in flight are lost, and both ends are notified in a later turn."""
        for end in (self, self.other):
            end._queue.clear()
            end._backlog = 0
            if end._is_open:
                end._is_open = False
                self._network.soon(lambda end=end: end._closed(reason))  # type: ignore[misc]

    def pump_soon(self) -> None:
        if not self._is_pumping and self._queue:
            self._is_pumping = True
            self._network.soon(self._pump)

    def _pump(self) -> None:
        self._is_pumping = False
        if self._network.is_partitioned(self.host, self.other.host):
            return  # ``heal`` starts it again
        budget = self._network.wire_bytes
        had_backlog = self._backlog > 0
        while self._queue and budget > 0:
            message = self._queue.popleft()
            if message is None:
                if self.other._is_open:
                    self.other._is_open = False
                    self.other._closed("closed by the other end")
                self._network.forget(self)
                return
            budget -= len(message)
            self._backlog -= len(message)
            if self.other._is_open:
                self.other.on_message(message)
        if had_backlog and not self._queue and self._is_open:
            self.on_drained()
        self.pump_soon()

    def _closed(self, reason: str) -> None:
        on_close = self.on_close
        self.on_close = ignore
        self.on_message = ignore
        self.on_drained = ignore
        on_close(reason)


class MemoryNetwork:
    """Connects named hosts, and injects faults between them."""

    def __init__(self, env: Env, *, wire_bytes: int = WIRE_BYTES, delay_ns: Callable[[], int] = lambda: 0) -> None:
        self.wire_bytes = wire_bytes
        self._delay_ns = delay_ns
        self.env = env
        self._listeners: dict[tuple[str, int], _MemoryListener] = {}
        self._hosts: dict[str, None] = {}
        self._partitions: dict[frozenset[str], None] = {}
        self._conduits: dict[MemoryConduit, None] = {}
        self._made = 0  # counts connections, to give each its own binding and source port
        self._port = FIRST_PORT  # the last one that was assigned for port 0

    def soon(self, callback: Callable[[], None]) -> Timer:
        """Call ``callback`` in a later turn of the loop, after the network's delay."""
        return self.env.call_at(self.env.mono() + self._delay_ns(), callback)

    def is_partitioned(self, one: str, other: str) -> bool:
        return frozenset((one, other)) in self._partitions

    def partition(self, one: str, other: str) -> None:
        """Hold back all traffic between two hosts, without notifying either."""
        self._partitions[frozenset((one, other))] = None

    def heal(self, one: str, other: str) -> None:
        """Undo ``partition``, and deliver the messages that were held back."""
        self._partitions.pop(frozenset((one, other)), None)
        for conduit in list(self._conduits):
            if {conduit.host, conduit.other.host} == {one, other}:
                conduit.pump_soon()

    def reset(self, one: str, other: str) -> None:
        """Break every conduit between two hosts. Both ends are notified."""
        for conduit in list(self._conduits):
            if {conduit.host, conduit.other.host} == {one, other}:
                conduit.reset()
                self.forget(conduit)

    def kill(self, host: str) -> None:
        """Close the listeners and break the conduits of ``host``, as ``kill -9`` of its process would."""
        self._listeners = {address: listener for address, listener in self._listeners.items() if listener.host != host}
        for conduit in list(self._conduits):
            if host in (conduit.host, conduit.other.host):
                conduit.reset()
                self.forget(conduit)

    def forget(self, conduit: MemoryConduit) -> None:
        self._conduits.pop(conduit, None)
        self._conduits.pop(conduit.other, None)

    def add_host(self, host: str) -> None:
        self._hosts[host] = None

    def bind(self, host: str, port: int, on_conduit: Callable[[Conduit], None]) -> Listener:
        if port == 0:
            self._port += 1
            port = self._port
        if (host, port) in self._listeners:
            raise OSError(errno.EADDRINUSE, f"{host}:{port} is already in use")
        listener = self._listeners[host, port] = _MemoryListener(self, host, port, on_conduit)
        return listener

    def unbind(self, listener: _MemoryListener) -> None:
        if self._listeners.get((listener.host, listener.port)) is listener:
            del self._listeners[listener.host, listener.port]

    def connect(self, host: str, address: str) -> Conduit | DialFailed | None:
        """Connect ``host`` to ``address``. Return the conduit or the failure, or None while the two are partitioned."""
        target = _split(address)
        if target is None:
            return DialFailed(address, DialFault.INVALID)
        target_host, _ = target
        if self.is_partitioned(host, target_host):
            return None
        listener = self._listeners.get(target)
        if listener is None:
            known = target_host in self._hosts
            return DialFailed(address, DialFault.REFUSED if known else DialFault.UNREACHABLE)
        self._made += 1
        binding = hashlib.blake2b(f"{address}#{self._made}".encode(), digest_size=32).digest()
        dialled = MemoryConduit(self, host, address, binding)
        accepted = MemoryConduit(self, target_host, f"{host}:{50_000 + self._made % 10_000}", binding)
        dialled.other = accepted
        accepted.other = dialled
        self._conduits[dialled] = None
        self._conduits[accepted] = None
        listener.on_conduit(accepted)
        return dialled


class _MemoryListener:
    def __init__(self, network: MemoryNetwork, host: str, port: int, on_conduit: Callable[[Conduit], None]) -> None:
        self._network = network
        self.host = host
        self.port = port
        self.on_conduit = on_conduit

    @property
    def addresses(self) -> tuple[str, ...]:
        return (f"{self.host}:{self.port}",)

    async def close(self) -> None:
        self._network.unbind(self)


class _MemoryDial:
    """An attempt to connect, which lasts until it is answered, is cancelled or times out."""

    def __init__(
        self, network: MemoryNetwork, env: Env, host: str, address: str,
        on_done: Callable[[Conduit | DialFailed], None], timeout_ns: int,
    ) -> None:  # fmt: skip
        self._network = network
        self._env = env
        self._host = host
        self._address = address
        self._on_done = on_done
        self._ends_ns = env.mono() + timeout_ns
        self._timer = network.soon(self._try)

    def _try(self) -> None:
        outcome = self._network.connect(self._host, self._address)
        if outcome is not None:
            self._on_done(outcome)
        elif self._env.mono() >= self._ends_ns:
            self._on_done(DialFailed(self._address, DialFault.TIMEOUT))
        else:  # a lost SYN is sent again after a second
            self._timer = self._env.call_at(min(self._ends_ns, self._env.mono() + 1_000_000_000), self._try)

    def cancel(self) -> None:
        self._timer.cancel()


class MemoryTransport:
    """The ``Transport`` of the node on ``host``, which is a name within ``network``."""

    def __init__(self, network: MemoryNetwork, host: str) -> None:
        self._network = network
        self._host = host
        network.add_host(host)

    async def listen(self, address: str, on_conduit: Callable[[Conduit], None]) -> Listener:
        """Accept conduits at ``address``, whose host must be this one or empty."""
        host, port = _split(address) or ("", 0)
        if host not in ("", self._host):
            raise OSError(errno.EADDRNOTAVAIL, f"{address} is not on {self._host}")
        return self._network.bind(self._host, port, on_conduit)

    def dial(self, address: str, on_done: Callable[[Conduit | DialFailed], None], timeout_ns: int) -> Timer:
        return _MemoryDial(self._network, self._network.env, self._host, address, on_done, timeout_ns)
