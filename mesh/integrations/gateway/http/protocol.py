"""HTTP/1.1 on one connection of a gateway.

The parser is h11, even if httptools is installed. With httptools, uvicorn drops the body of a request that offers an
upgrade, and Java's ``HttpClient`` offers HTTP/2 in every request to an ``http://`` URL.
"""

import re
from typing import Any

import h11
from cryptography.x509 import load_der_x509_certificate
from uvicorn.protocols.http.h11_impl import H11Protocol

from gossamer.mesh.extensions.http.tls import CLIENT, name_in

HEADERS_BYTES_MAX = 1 << 20  # as in Go's server; the tokens of a sign-on proxy can exceed h11's default of 16 KiB
EMPTY_LINES = re.compile(rb"[\r\n]{1,16}")
ABSOLUTE_TARGET = re.compile(rb"https?://[^/?]*/?(?P<rest>.*)", re.IGNORECASE)


class HttpProtocol(H11Protocol):
    """Ignores offers of an upgrade, and adds the name in the client's certificate to the connection's state."""

    app_state: dict[str, Any]

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self.conn = _Connection()
        secured = transport.get_extra_info("ssl_object")
        if secured is not None and (raw := secured.getpeercert(binary_form=True)):
            self.app_state = {**self.app_state, CLIENT: name_in(load_der_x509_certificate(raw))}

    def _should_upgrade(self) -> bool:
        return False  # uvicorn decides the same, but logs two warnings each time


class _Connection(h11.Connection):
    """Adapts h11 to a server behind proxies, and to clients that write their requests by hand."""

    def __init__(self) -> None:
        super().__init__(h11.SERVER, HEADERS_BYTES_MAX)
        self._received = bytearray()  # a copy of h11's buffer while it awaits a request, since it drops what it refuses

    def receive_data(self, data: bytes) -> None:
        super().receive_data(data)
        if self.their_state is h11.IDLE:
            self._received += data

    def start_next_cycle(self) -> None:
        super().start_next_cycle()
        self._received = bytearray(self.trailing_data[0])

    def next_event(self) -> Any:
        if self.their_state not in (h11.IDLE, h11.SEND_BODY) and EMPTY_LINES.fullmatch(self.trailing_data[0]):
            # Empty lines are not a pipelined request. If uvicorn took them for one, it would stop reading, and miss
            # that the client has left.
            return h11.NEED_DATA
        try:
            event = super().next_event()
        except h11.RemoteProtocolError:
            repaired = _repaired(bytes(self._received))
            if repaired == self._received:
                raise
            # h11 cannot continue after an error. Between two requests, it has no state that must be kept.
            _Connection.__init__(self)
            if repaired:  # no data would mean the end of the connection
                self.receive_data(repaired)
            return self.next_event()
        if not isinstance(event, h11.Request):
            return event
        self._received.clear()
        _check_framing(event)
        # By default, nginx sends HTTP/1.0 but reads chunks. h11 would end such a stream by closing the connection, and
        # nginx would then pass on the stream of a crashed gateway as complete.
        self.their_http_version = b"1.1"
        return _in_origin_form(event)


def _repaired(received: bytes) -> bytes:
    """Drop empty lines before a request (RFC 9112, section 2.2), and add an empty ``Host`` if it has none."""
    received = received.lstrip(b"\r\n")
    end = re.search(rb"(?<=\n)\r?\n", received)  # of the headers
    if end is None or b"\nhost:" in received[: end.start()].lower():
        return received
    return received[: end.start()] + b"Host:\r\n" + received[end.start() :]


def _check_framing(request: h11.Request) -> None:
    """Refuse a request whose end a proxy might see elsewhere (RFC 9112, section 6.3)."""
    names = {name for name, _ in request.headers}
    if b"content-length" in names and b"transfer-encoding" in names:
        raise h11.RemoteProtocolError("a request must not have both Content-Length and Transfer-Encoding")


def _in_origin_form(request: h11.Request) -> h11.Request:
    """A target may be a whole URL (RFC 9112, section 3.2.2), which uvicorn would take for a path."""
    absolute = ABSOLUTE_TARGET.fullmatch(request.target)
    if absolute is None:
        return request
    target = b"/" + absolute["rest"]
    return h11.Request(method=request.method, target=target, headers=request.headers, http_version=request.http_version)
