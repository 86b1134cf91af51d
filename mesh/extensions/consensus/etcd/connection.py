"""Sends single HTTP requests to one etcd member. Retries and failover are in ``cluster``."""

import os
import socket
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager, contextmanager
from typing import Any

import aiohttp
import msgspec

from gossamer.mesh.base.errors import Closed
from gossamer.mesh.extensions.consensus.base.errors import ConsensusRefused
from gossamer.mesh.extensions.consensus.etcd.credentials import Certificates
from gossamer.mesh.extensions.consensus.etcd.messages import Cause, Failure, Line, Reply
from gossamer.mesh.extensions.consensus.etcd.url import EtcdUrl

LINE_BYTES_MAX = 64 << 20  # a transaction may read 128 of the largest values, which are a third larger in base64
ERROR_BYTES_MAX = 4096
CONNECT_S = 3.0  # with the TLS handshake; two lost packets fit
KEEPALIVE = {"TCP_KEEPIDLE": 5, "TCP_KEEPALIVE": 5, "TCP_KEEPINTVL": 2, "TCP_KEEPCNT": 3}  # Linux and macOS differ

NEEDS_LEADER = "Grpc-Metadata-Hasleader"  # a member without one then proposes nothing, and ends its watches
NOT_ETCD = "Give the client port of etcd 3.4 or later, and run it with --enable-grpc-gateway"


class Connections:
    """The connections to one cluster. Requests raise ``Failure``, ``ConsensusRefused`` and ``Closed``."""

    def __init__(self, url: EtcdUrl) -> None:
        self._certificates = Certificates(url.server) if url.server.has_tls else None
        self._session: aiohttp.ClientSession | None = None
        self._is_closed = False
        self._cluster: tuple[str, str] | None = None  # its id, and the address that reported it
        self._answered: set[str] = set()

    async def close(self) -> None:
        self._is_closed = True
        if self._session is not None:
            await self._session.close()

    async def post[R: Reply](self, address: str, path: str, body: Any, token: str, kind: type[R]) -> R:
        """The answer to a request."""
        async with self._answer(address, path, body, token) as chunks:
            raw = bytearray()
            async for chunk in chunks:
                raw += chunk
                _check_size(raw)
            return self._checked(address, msgspec.json.decode(raw, type=kind, strict=False))

    async def stream[R: Reply](
        self, address: str, path: str, body: Any, token: str, kind: type[R]
    ) -> AsyncGenerator[R]:
        """The answers to a request that has several. It ends only with an error, and reads as fast as its caller."""
        line_type: Any = Line[kind]  # type: ignore[valid-type]
        async with self._answer(address, path, body, token) as chunks:
            pending = bytearray()
            async for chunk in chunks:
                pending += chunk
                _check_size(pending)
                if b"\n" in chunk:
                    *lines, pending = pending.split(b"\n")
                    for raw in lines:
                        line = msgspec.json.decode(raw, type=line_type, strict=False)
                        if line.result is None:
                            raise Failure.of_text(line.error_text)
                        yield self._checked(address, line.result)
        raise Failure(Cause.UNKNOWN, "connection closed")

    async def first[R: Reply](self, address: str, path: str, body: Any, token: str, kind: type[R]) -> R:
        """The first answer of ``stream``."""
        async with aclosing(self.stream(address, path, body, token, kind)) as replies:
            return await anext(replies)

    async def ping(self, address: str) -> None:
        """Return if the member answers. It needs neither a leader nor a token for that."""
        with self._translated(address):
            async with self._request(address, "/version", None, ""):
                pass

    @asynccontextmanager
    async def _answer(self, address: str, path: str, body: Any, token: str) -> AsyncIterator[AsyncIterator[bytes]]:
        """The body of a successful answer, as it arrives."""
        with self._translated(address):
            async with self._request(address, path, body, token) as response:
                await _raise_for_status(response)
                yield response.content.iter_any()

    def _request(self, address: str, path: str, body: Any, token: str) -> Any:
        # aiohttp repeats a request on a connection that was closed, but never a POST.
        if self._is_closed:
            raise Closed("the connection to etcd")
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=0, socket_factory=_socket),  # ``Cluster`` limits the requests
                timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S),
                cookie_jar=aiohttp.DummyCookieJar(),
                skip_auto_headers=("Accept-Encoding", "User-Agent"),
            )
        headers = {"Content-Type": "application/json"}
        if token:
            headers["Authorization"] = token
        if body is not None and not body.get("serializable"):
            headers[NEEDS_LEADER] = "true"
        return self._session.request(
            "GET" if body is None else "POST",
            f"{'https' if self._certificates else 'http'}://{address}{path}",
            data=None if body is None else msgspec.json.encode(body),
            headers=headers,
            ssl=self._certificates.context() if self._certificates else True,
            allow_redirects=False,  # the password goes only where the URL points
        )

    def _checked[R: Reply](self, address: str, reply: R) -> R:
        """Reject a response from another cluster than the earlier ones: two clusters would each grant the same lock."""
        self._answered.add(address)
        self._cluster = self._cluster or (reply.header.cluster_id, address)
        if reply.header.cluster_id != self._cluster[0]:
            raise ConsensusRefused(
                f"etcd at {address} belongs to another cluster than the one that answered at {self._cluster[1]}. "
                "List the members of one cluster in the URL. If etcd was set up anew, restart this program"
            )
        return reply

    @contextmanager
    def _translated(self, address: str) -> Iterator[None]:
        """aiohttp's errors can contain the headers with the token, so they are not kept as the cause."""
        try:
            yield
        except msgspec.DecodeError:
            raise Failure(Cause.UNKNOWN, "its response is not from etcd", NOT_ETCD) from None
        except (aiohttp.ClientError, OSError) as failed:
            if self._is_closed:
                raise Closed("the connection to etcd") from None
            if self._certificates is not None:
                self._certificates.refresh()
            raise self._failure(address, failed) from None

    def _failure(self, address: str, failed: Exception) -> Failure:
        if isinstance(failed, aiohttp.ClientConnectorCertificateError):
            why = getattr(failed.certificate_error, "verify_message", "")
            remedy = "Give its CA as cacert=FILE in the URL, and use a host name that matches the certificate"
            return Failure(Cause.UNUSABLE, f"its certificate is not valid: {why}", remedy)
        if isinstance(failed, aiohttp.ConnectionTimeoutError):
            return Failure(Cause.UNAVAILABLE, "no connection")
        is_unsent = isinstance(failed, aiohttp.ClientConnectorError)
        if is_unsent and not isinstance(failed.__cause__, ssl.SSLError | ConnectionResetError):
            is_name = isinstance(failed, aiohttp.ClientConnectorDNSError)
            number = getattr(failed, "errno", None)
            reason = "unknown host" if is_name else os.strerror(number).lower() if number else "no connection"
            return Failure(Cause.UNAVAILABLE, reason)
        remedy = "If it uses TLS, write etcds:// or add cacert=FILE to the URL"
        if self._certificates is not None:
            remedy = "Check that it uses TLS, and whether it requires a client certificate (cert=FILE&key=FILE)"
        if "_ALERT_" in str(failed) and "CERTIFICATE" in str(failed):  # in TLS 1.3 this follows the handshake
            remedy = "Add cert=FILE&key=FILE to the URL, with a valid certificate from an authority that etcd trusts"
            return Failure(Cause.UNUSABLE, "it requires another client certificate", remedy)
        cause = Cause.UNAVAILABLE if is_unsent else Cause.UNKNOWN
        return Failure(cause, "connection closed", "" if address in self._answered else remedy)


def _socket(address: Any) -> socket.socket:
    """A watch sends nothing, so only TCP's keepalive notices that a firewall has dropped its connection."""
    made = socket.socket(*address[:3])
    made.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in KEEPALIVE.items():
        if hasattr(socket, name):
            made.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return made


async def _raise_for_status(response: aiohttp.ClientResponse) -> None:
    if response.status == 200:
        return
    raw = b""
    while len(raw) < ERROR_BYTES_MAX and (chunk := await response.content.read(ERROR_BYTES_MAX)):
        raw += chunk
    failure = Failure.of_text(raw.decode(errors="replace"))
    if failure.cause is Cause.UNKNOWN and response.status in {301, 302, 307, 308, 400, 401, 403, 404, 405, 421}:
        raise Failure(Cause.UNUSABLE, f"HTTP status {response.status}", NOT_ETCD)
    raise failure


def _check_size(raw: bytearray) -> None:
    if len(raw) > LINE_BYTES_MAX:
        raise Failure(Cause.UNKNOWN, f"its response has more than {LINE_BYTES_MAX} bytes", "Read fewer keys at once")
