"""HTTP/1.1 on one connection of a gateway.

The parser is h11, even if httptools is installed. With httptools, uvicorn drops the body of a request that offers an
upgrade, and Java's ``HttpClient`` offers HTTP/2 in every request to an ``http://`` URL.
"""

from __future__ import annotations

import re
from typing import Any

import h11
from cryptography.x509 import load_der_x509_certificate
from uvicorn.protocols.http.h11_impl import H11Protocol

from mesh.extensions.http.tls import CLIENT, name_in

HEADERS_BYTES_MAX = 1 << 20  # as in Go's server; the tokens of a sign-on proxy can exceed h11's default of 16 KiB
ABSOLUTE_TARGET = re.compile(rb"https?://[^/?]*/?(?P<rest>.*)", re.IGNORECASE)


class HttpProtocol(H11Protocol):
    """Ignores offers of an upgrade, and adds the name in the client's certificate to the connection's state."""

    app_state: dict[str, Any]

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self.conn = _Connection(h11.SERVER, HEADERS_BYTES_MAX)
        secured = transport.get_extra_info("ssl_object")
        if secured is not None and (raw := secured.getpeercert(binary_form=True)):
            self.app_state = {**self.app_state, CLIENT: name_in(load_der_x509_certificate(raw))}

    def _should_upgrade(self) -> bool:
        return False  # uvicorn decides the same, but logs two warnings each time


class _Connection(h11.Connection):
    """Adapts h11 to a server behind proxies."""

    def next_event(self) -> Any:
        event = super().next_event()
        if not isinstance(event, h11.Request):
            return event
        _check_framing(event)
        # By default, nginx sends HTTP/1.0 but reads chunks. h11 would end such a stream by closing the connection, and
        # nginx would then pass on the stream of a crashed gateway as complete.
        self.their_http_version = b"1.1"
        return _in_origin_form(event)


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
