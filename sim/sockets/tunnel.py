"""Lets native code in a private network reach a real server that the test shares."""

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

CHUNK_BYTES: Final = 64 << 10
CONNECT_S: Final = 10.0  # guess: enough for a server on another continent


class Tunnel:
    """Forwards the connections of ``listener`` to the same address in the real network.

    It has real threads, since a driver blocks the whole world while it waits for an answer.
    """

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self._address = listener.getsockname()[:2]
        self._connections: dict[threading.Thread, tuple[socket.socket, socket.socket]] = {}
        listener.settimeout(None)
        self._acceptor = _thread(self._accept_all)
        self._acceptor.start()

    def _accept_all(self) -> None:
        with suppress(OSError):  # ``close`` ends it in this way
            while True:
                self._forward(self._listener.accept()[0])

    def _forward(self, inner: socket.socket) -> None:
        try:
            outer = socket.create_connection(self._address, CONNECT_S)
        except OSError:
            inner.close()
            return
        for sock in (inner, outer):
            sock.settimeout(None)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        thread = _thread(self._serve, inner, outer)
        self._connections[thread] = inner, outer
        thread.start()

    def _serve(self, inner: socket.socket, outer: socket.socket) -> None:
        answers = _thread(_copy, outer, inner)
        answers.start()
        with inner, outer:
            _copy(inner, outer)
            answers.join()
        del self._connections[threading.current_thread()]

    def close(self) -> None:
        """End all threads. What the drivers have sent is still forwarded."""
        _shut_down(self._listener, socket.SHUT_RDWR)
        self._acceptor.join()
        self._listener.close()
        for thread, (inner, outer) in self._connections.copy().items():
            _shut_down(inner, socket.SHUT_RDWR)
            _shut_down(outer, socket.SHUT_RD)
            thread.join(CONNECT_S)
            _shut_down(outer, socket.SHUT_RDWR)


def _thread(target: Callable[..., None], *args: Any) -> threading.Thread:
    return threading.Thread(target=target, args=args, name="gossamer: shared server", daemon=True)


def _copy(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(CHUNK_BYTES):
            sink.sendall(data)
    _shut_down(sink, socket.SHUT_WR)


def _shut_down(sock: socket.socket, how: int) -> None:
    with suppress(OSError):  # its connection has ended already
        sock.shutdown(how)
