"""Connects simulated sockets to the real servers that the test shares.

While such a connection is open, virtual time passes no faster than real time. Otherwise every timeout of a client would
end before the server has answered.
"""

import selectors
import socket
from typing import Final

from gossamer.sim.machine.dial import SelectivePort
from gossamer.sim.machine.machine import Machine, Process
from gossamer.sim.machine.network import Network
from gossamer.sim.machine.stream import SimConduit
from gossamer.sim.sockets.connection import Connection
from gossamer.sim.sockets.tunnel import CHUNK_BYTES, CONNECT_S
from gossamer.transport.base import MILLISECOND, SECOND, Conduit

TICK_NS: Final = 2 * MILLISECOND  # between two exchanges with the real sockets


class _Link:
    """A simulated connection, and the real one that continues it."""

    def __init__(self, simulated: Connection, real: socket.socket) -> None:
        self.simulated = simulated
        self.real = real
        self.request = b""  # not yet taken by the real socket
        self.answer = b""  # not yet taken by the simulated one
        self.has_client_ended = False
        self.has_server_ended = False

    def exchange(self) -> bool:
        """Pass on what is ready, and return whether the link is still open. Raises ``OSError`` if it has broken."""
        self._pass_request()
        self._pass_answer()
        is_client_gone = self.simulated.conduit.gone and self.has_client_ended
        return not is_client_gone and not (self.has_server_ended and not self.answer)

    def _pass_request(self) -> None:
        try:
            while self.request or not self.has_client_ended:
                self.request = self.request or self.simulated.receive(CHUNK_BYTES, peek=False)
                if self.request:
                    self.request = self.request[self.real.send(self.request) :]
                else:
                    self.has_client_ended = True
                    self.real.shutdown(socket.SHUT_WR)
        except BlockingIOError:
            pass

    def _pass_answer(self) -> None:
        try:
            while self.answer or not self.has_server_ended:
                self.answer = self.answer or self.real.recv(CHUNK_BYTES)
                if self.answer:
                    self.answer = self.answer[self.simulated.send(self.answer) :]
                else:
                    self.has_server_ended = True
        except BlockingIOError:
            pass


class Relay(SelectivePort):
    """Stands for one real server, on a machine that is on no side of any partition."""

    def __init__(self, network: Network, server: tuple[str, int], address: str) -> None:
        host, port = server
        machine = Machine(f"{host}:{port}", address, network.loop, network.seed, trace=lambda text: None)
        super().__init__(Process(machine), port, False, self._link)
        self._server = server
        self._loop = network.loop
        self._links: list[_Link] = []  # a tick is scheduled exactly while there are any
        self._connected: socket.socket | None = None  # from ``accepts`` until the dial hands over its conduit

    def accepts(self, dialled: str) -> bool:
        with self._loop.outside():
            try:
                self._connected = socket.create_connection(self._server, CONNECT_S)
            except OSError:
                return False
        self._connected.setblocking(False)
        self._connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        return True

    def _link(self, conduit: Conduit) -> None:
        assert isinstance(conduit, SimConduit) and self._connected is not None
        if not self._links:
            self.process.soon(self._tick)
        self._links.append(_Link(Connection(conduit), self._connected))

    def _tick(self) -> None:
        with self._loop.outside():
            with selectors.DefaultSelector() as selector:
                for link in self._links:
                    selector.register(link.real, selectors.EVENT_READ)
                selector.select(TICK_NS / SECOND)
            self._links = [link for link in self._links if _continues(link)]
        if self._links:
            self.process.at(self._loop.now + TICK_NS, self._tick)

    def disconnect(self) -> None:
        with self._loop.outside():
            for link in self._links:
                link.real.close()


def _continues(link: _Link) -> bool:
    is_broken = False
    try:
        if link.exchange():
            return True
    except OSError:
        is_broken = True
    link.real.close()
    link.simulated.close(reset=is_broken)
    return False
