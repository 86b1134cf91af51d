"""Checks each HTTP request before it is handled: origin, host, size, and type."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable, Mapping, MutableMapping
from contextlib import suppress
from typing import Any
from urllib.parse import quote, unquote

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.extensions.http.admission import Admission, Refused
from gossamer.mesh.extensions.http.callers import IssuedTokens
from gossamer.mesh.extensions.http.proxies import (
    FORWARDED,
    PUBLIC_URL,
    Proxies,
    PublicAddress,
    public_url,
    without_port,
)
from gossamer.mesh.extensions.http.refusal_log import RefusalLog
from gossamer.mesh.extensions.http.resource_metadata import ResourceMetadata, is_metadata
from gossamer.mesh.extensions.http.tls import Certificates

type Scope = MutableMapping[str, Any]
type Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
type Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
type App = Callable[[Scope, Receive, Send], Awaitable[None]]
type Explain = Callable[[str, int, str], Any]

CALLER = "gossamer.caller"  # the key of the ``Caller`` in a request's scope
LOOPBACK_HOSTS = ("127.0.0.1", "localhost", "[::1]")
JSON = ("application/json", "application/a2a+json")
BODY_S = 30.0  # time limit for a body to arrive
# The limits for reading a refused body. Beyond them, its client may see only a closed connection.
DISCARD_BYTES_MAX = 64 << 20
DISCARD_S = 10.0
CLOSE = {"connection": "close"}  # the rest of the body may not be read

log = escaping_logger("gossamer.gateway")


def plain(_path: str, _status: int, text: str) -> Any:
    return {"error": text}


class _Exchange:
    """One request and its response, and how far each has got."""

    def __init__(self, receive: Receive, send: Send) -> None:
        self._receive = receive
        self._send = send
        self.has_more = True
        self.is_answered = False

    async def read(self) -> bytes:
        """Return the next piece of the body."""
        message = await self._receive()
        self.has_more = message["type"] == "http.request" and message.get("more_body", False)
        return bytes(message.get("body", b""))

    async def send(self, message: MutableMapping[str, Any]) -> None:
        self.is_answered = True
        await self._send(message)

    async def answer(self, status: int, value: Any, headers: Mapping[str, str]) -> None:
        """Send a response, and discard the rest of the body: closing with unread data would destroy the response."""
        body = json.dumps(value).encode()
        discarded = 0
        fields = {"content-type": "application/json", "content-length": str(len(body)), **headers}
        raw = [(key.encode(), text.encode()) for key, text in fields.items()]
        await self.send({"type": "http.response.start", "status": status, "headers": raw})
        await self.send({"type": "http.response.body", "body": body, "more_body": True})
        with suppress(TimeoutError):
            async with asyncio.timeout(DISCARD_S):
                while self.has_more and discarded < DISCARD_BYTES_MAX:
                    discarded += len(await self.read())
        await self.send({"type": "http.response.body", "body": b""})


class RequestChecks:
    """ASGI middleware that checks each request, and answers a refused one with the reason.

    ``hosts`` are the names under which the gateway is reached. If callers need no token, a request for another name is
    refused, and so is one from a web page of another site. Otherwise any page that a user of this machine opens could
    call agents. ``public`` are the paths that may be read without a token; their scope then has no caller. ``explain``
    builds the JSON of a refusal from the path, status and text. ``resource`` is the path that clients call.

    The application gets the request as its client wrote it: with the public scheme and host, and the prefix as
    ``root_path``. So its redirects lead to the public address.
    """

    def __init__(
        self, app: App, admission: Admission, *, hosts: Iterable[str] = LOOPBACK_HOSTS, public: Iterable[str] = (),
        explain: Explain = plain, proxies: Proxies | None = None, resource: str = "",
    ) -> None:  # fmt: skip
        self._app = app
        self._admission = admission
        self._explain = explain
        self._proxies = proxies or Proxies()
        callers = admission.callers
        self._metadata = ResourceMetadata(callers, resource) if isinstance(callers, IssuedTokens) else None
        self._own_hosts = frozenset([without_port(self._proxies.fixed.host)] if self._proxies.fixed else [])
        self._hosts = self._own_hosts | {without_port(host) for host in hosts}
        self._public = tuple(public)
        self._refusals = RefusalLog()
        self._has_warned = False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            if scope["type"] == "lifespan":
                await self._app(scope, receive, send)
            return
        headers = _headers(scope)
        path = scope["path"]
        exchange = _Exchange(receive, send)
        try:
            path = self._locate(scope, headers)
            self._check_origin(headers)
            _check_content_type(headers)
            metadata = self._metadata if is_metadata(path) else None
            is_public = scope["method"] == "GET" and (metadata is not None or path.endswith(self._public))
            scope[CALLER], who = await self._admission.admit(headers, scope, is_public=is_public)
        except Refused as refused:
            await self._refuse(scope, path, exchange, refused)
            return
        if metadata is not None:
            await exchange.answer(200, await metadata.document(public_url(scope)), {})
            return
        with self._admission.opened(who):
            try:
                body = await self._read(headers, exchange)
                await self._app(scope, _replay(body, receive), exchange.send)
            except Refused as refused:
                await self._refuse(scope, path, exchange, refused)
            except asyncio.CancelledError:  # by the server, which would answer with a bare 500
                if not exchange.is_answered:
                    exchange.has_more = False
                    text = "the gateway was stopped; the request may have taken effect"
                    await self._refuse(scope, path, exchange, Refused(503, text, CLOSE))
                raise

    def _locate(self, scope: Scope, headers: dict[str, str]) -> str:
        """Put the client's address and the public one into ``scope``. Returns the path below the prefix."""
        peer, port = scope.get("client") or ("", 0)
        if not self._has_warned and not self._proxies.trusts(peer) and any(each in headers for each in FORWARDED):
            self._has_warned = True
            log.warning(
                "forwarded headers from %s are ignored: if it is your proxy, name it in --proxy or proxies=", peer
            )
        scope["client"] = self._proxies.client(peer, headers), port
        hosts = None if self._admission.callers.scheme else self._hosts
        named = {**headers, "host": headers.get("host") or "localhost"}  # HTTP/1.0 needs none
        try:
            address = self._proxies.address(peer, scope.get("scheme", "http"), named, hosts)
        except ValueError as wrong:
            raise Refused(400, f"the header Host or an X-Forwarded header is invalid: {wrong}") from None
        path = self._below(unquote(address.prefix), scope["path"])
        _rewrite(scope, address, path)
        return path

    def _below(self, prefix: str, path: str) -> str:
        """Return ``path`` without a last ``/``, and without ``prefix`` unless the proxy has removed that already.

        A prefix such as ``/agents`` or ``/mcp`` also begins paths of the gateway itself. Its routes then decide.
        """
        path = path.rstrip("/") or "/"
        if not prefix or not f"{path}/".startswith(f"{prefix}/"):
            return path
        rest = path.removeprefix(prefix) or "/"
        return path if self._is_route(path) and not self._is_route(rest) else rest

    def _is_route(self, path: str) -> bool:
        routes = [each for each in getattr(self._app, "routes", ()) if hasattr(each, "endpoint")]  # not the mounts
        return any(each.path_regex.match(path) for each in routes)

    def _check_origin(self, headers: dict[str, str]) -> None:
        """Refuse a request that is for another host, or that a web page of another site sent."""
        scheme = self._admission.callers.scheme
        host = without_port(headers.get("host", ""))
        hosts = self._hosts
        if scheme == Certificates.scheme:
            hosts = self._own_hosts | {host}  # browsers send certificates by themselves; TLS has checked the host
        elif scheme:
            return  # a web page does not have the token
        if host not in hosts:
            raise Refused(421, "this host name is not allowed: add it with --host or hosts=")
        if (origin := headers.get("origin")) and without_port(origin.partition("://")[2]) not in hosts:
            raise Refused(403, "web pages of other sites may not call agents")

    async def _read(self, headers: dict[str, str], exchange: _Exchange) -> bytes:
        limit = self._admission.limits.body_bytes_max
        parts = bytearray()
        length = headers.get("content-length", "")
        is_too_long = length.isdecimal() and int(length) > limit
        try:
            async with asyncio.timeout(BODY_S):
                while exchange.has_more and not is_too_long:
                    parts += await exchange.read()
                    is_too_long = len(parts) > limit
        except TimeoutError:
            exchange.has_more = False
            raise Refused(408, "the request did not arrive in time", CLOSE) from None
        if is_too_long:
            raise Refused(413, f"a request must be at most {limit} bytes", CLOSE)
        return bytes(parts)

    async def _refuse(self, scope: Scope, path: str, exchange: _Exchange, refused: Refused) -> None:
        headers = dict(refused.headers)
        if refused.status != 401:  # the ``Callers`` log why they refuse a token
            self._refusals.add(f"{refused} (status {refused.status}, from {scope['client'][0]})")
        elif self._metadata is not None:
            has_token = "authorization" in _headers(scope)
            headers["www-authenticate"] = self._metadata.challenge(public_url(scope), has_token=has_token)
        await exchange.answer(refused.status, self._explain(path, refused.status, str(refused)), headers)


def _headers(scope: Scope) -> dict[str, str]:
    """Return the headers by name. A proxy may append to a forwarded header by adding another line of that name."""
    found: dict[str, str] = {}
    for key, raw in scope["headers"]:
        name = key.decode("latin-1").lower()
        value = raw.decode("latin-1")
        found[name] = f"{found[name]},{value}" if name in found and name in FORWARDED else value
    return found


def _rewrite(scope: Scope, address: PublicAddress, path: str) -> None:
    """Make ``scope`` that of a request for ``path`` at ``address``."""
    scope[PUBLIC_URL] = str(address)
    scope["scheme"] = address.scheme
    scope["root_path"] = unquote(address.prefix)
    if (whole := scope["root_path"] + path) != scope["path"]:
        scope["raw_path"] = quote(whole).encode()
        scope["path"] = whole
    scope["headers"] = [(b"host", address.host.encode()), *(each for each in scope["headers"] if each[0] != b"host")]


def _check_content_type(headers: dict[str, str]) -> None:
    """Require JSON: a web page can send text to any site, but JSON only where CORS allows it."""
    has_body = headers.get("content-length", "0") != "0" or "transfer-encoding" in headers
    if has_body and headers.get("content-type", "").partition(";")[0].strip().lower() not in JSON:
        raise Refused(415, "send JSON, with Content-Type: application/json")


def _replay(body: bytes, receive: Receive) -> Receive:
    """Return a ``receive`` that replays the body that was already read, and then passes on further messages."""
    is_read = False

    async def read() -> MutableMapping[str, Any]:
        nonlocal is_read
        if is_read:
            return await receive()
        is_read = True
        return {"type": "http.request", "body": body, "more_body": False}

    return read
