"""Blocking TLS. Python's ``SSLSocket`` runs unchanged, and OpenSSL works on buffers instead of a descriptor."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from functools import cache
from typing import Any, Final, TypeVar

from sim.sockets.segments import FULL_RECORD_BYTES
from sim.sockets.tcp import TcpSocket

T = TypeVar("T")

READ_BYTES: Final = 64 << 10


class _TlsSocket(TcpSocket):
    _sslobj: TlsStream | None = None

    def is_readable(self) -> bool:
        # OpenSSL takes one record at a time from a real socket, so ``select`` still sees the following ones.
        return super().is_readable() or (self._sslobj is not None and self._sslobj.has_records)


@cache
def simulated_class(kind: type) -> type[TcpSocket]:
    """A subclass of ``kind`` whose calls of ``super()`` reach the simulated socket."""
    return type(kind.__name__, (kind, _TlsSocket), {})


class TlsStream:
    """What ``SSLSocket`` expects of ``SSLContext._wrap_socket``."""

    def __init__(
        self,
        context: ssl.SSLContext,
        sock: TcpSocket,
        server_side: bool,
        server_hostname: str | None = None,
        *,
        owner: object = None,
        session: ssl.SSLSession | None = None,
    ) -> None:
        self._socket = sock
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._unsent = b""
        self._tls: Any = ssl.SSLContext.wrap_bio(
            context, self._incoming, self._outgoing, server_side, server_hostname, session
        )

    def __getattr__(self, name: str) -> Any:
        return getattr(self._tls._sslobj, name)

    @property
    def has_records(self) -> bool:
        return self._incoming.pending > 0

    def do_handshake(self) -> None:
        self._complete(self._tls.do_handshake)

    def read(self, size: int, buffer: Any = None) -> Any:
        return self._complete(lambda: self._tls.read(size, buffer))

    def write(self, data: Any) -> int:
        """Send one record. It is encrypted only when the socket can take it, since that cannot be undone."""
        if not self._socket.call_when(self._socket.is_writable, self._socket.is_writable):
            raise _would_block(writing=True)
        written: int = self._complete(lambda: self._tls.write(memoryview(data).cast("B")[:FULL_RECORD_BYTES]))
        return written

    def shutdown(self) -> TcpSocket:
        self._complete(self._tls.unwrap)
        return self._socket

    def _complete(self, operation: Callable[[], T]) -> T:
        """Repeat ``operation``, sending and receiving in between, until OpenSSL has the records that it needs."""
        while True:
            try:
                result = operation()
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLError:
                self._send_alert()
                raise
            else:
                self._flush()
                return result
            self._flush()
            self._fill()

    def _flush(self) -> None:
        self._unsent += self._outgoing.read()
        try:
            while self._unsent:
                sent = TcpSocket.send(self._socket, self._unsent)
                self._unsent = self._unsent[sent:]
        except BlockingIOError:
            pass  # the next call sends the rest

    def _send_alert(self) -> None:
        try:
            self._flush()
        except OSError:
            pass  # the error of TLS is the one to raise

    def _fill(self) -> None:
        try:
            data = TcpSocket.recv(self._socket, READ_BYTES)
        except BlockingIOError:
            raise _would_block(writing=False) from None
        if data:
            self._incoming.write(data)
        else:
            self._incoming.write_eof()


def _would_block(*, writing: bool) -> ssl.SSLError:
    if writing:
        return ssl.SSLWantWriteError(ssl.SSL_ERROR_WANT_WRITE, "The operation did not complete (write)")
    return ssl.SSLWantReadError(ssl.SSL_ERROR_WANT_READ, "The operation did not complete (read)")
