"""Checks each HTTP request before it is handled: origin, host, size, and type."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from typing import Any, TypeAlias
from urllib.parse import urlsplit

from mesh.gateway.http.admission import Admission, Refused
from mesh.gateway.http.tls import Certificates

Scope: TypeAlias = MutableMapping[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send: TypeAlias = Callable[[MutableMapping[str, Any]], Awaitable[None]]
App: TypeAlias = Callable[[Scope, Receive, Send], Awaitable[None]]
Explain: TypeAlias = Callable[[str, int, str], Any]

CALLER = "gossamer.caller"  # the key of the ``Caller`` in a request's scope
LOOPBACK_HOSTS = ("127.0.0.1", "localhost", "[::1]")
JSON = ("application/json", "application/a2a+json")
BODY_S = 30.0  # time limit for a body to arrive
CLOSE = {"connection": "close"}  # the rest of the body is not read


def plain(_path: str, _status: int, text: str) -> Any:
    """The JSON of a refusal."""
    return {"error": text}


class RequestChecks:
    """ASGI middleware that checks each request, and answers a refused one with the reason.

    ``hosts`` are the names under which the gateway is reached. If callers need no token, a request for another name is
    refused, and so is one from a web page of another site. Otherwise any page that a user of this machine opens could
    call agents. ``public`` are the paths that may be read without a token; their scope then has no caller. ``explain``
    builds the JSON of a refusal from the path, status and text.
    """

    def __init__(
        self, app: App, admission: Admission, *, hosts: Iterable[str] = LOOPBACK_HOSTS, public: Iterable[str] = (),
        explain: Explain = plain,
    ) -> None:  # fmt: skip
        self._app, self._admission, self._explain = app, admission, explain
        self._hosts, self._public = frozenset(each.lower() for each in hosts), tuple(public)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            if scope["type"] == "lifespan":
                await self._app(scope, receive, send)
            return
        try:
            headers = {key.decode("latin-1").lower(): value.decode("latin-1") for key, value in scope["headers"]}
            self._check_origin(headers)
            _check_content_type(headers)
            is_public = scope["method"] == "GET" and scope["path"].endswith(self._public)
            scope[CALLER], who = await self._admission.admit(headers, scope, is_public=is_public)
        except Refused as refused:
            await self._refuse(scope, send, refused)
            return
        with self._admission.opened(who):
            try:
                body = await self._read(headers, receive)
            except Refused as refused:
                await self._refuse(scope, send, refused)
            else:
                await self._app(scope, _replay(body, receive), send)

    def _check_origin(self, headers: dict[str, str]) -> None:
        """Refuse a request that is for another host, or that a web page of another site sent."""
        scheme, host, hosts = self._admission.callers.scheme, _name(headers.get("host", "")), self._hosts
        if scheme == Certificates.scheme:
            hosts = frozenset((host,))  # browsers send certificates by themselves; TLS has checked the host
        elif scheme:
            return  # a web page does not have the token
        if host not in hosts:
            raise Refused(421, "this gateway is not reached under that name")
        if (origin := headers.get("origin")) and _name(urlsplit(origin).netloc) not in hosts:
            raise Refused(403, "web pages of other sites may not call agents")

    async def _read(self, headers: dict[str, str], receive: Receive) -> bytes:
        """The whole body."""
        limit, parts = self._admission.limits.body_bytes_max, bytearray()
        length = headers.get("content-length", "")
        more = not (length.isdecimal() and int(length) > limit)
        try:
            async with asyncio.timeout(BODY_S):
                while more and len(parts) <= limit:
                    message = await receive()
                    parts += message.get("body", b"")
                    more = message["type"] == "http.request" and message.get("more_body", False)
        except TimeoutError:
            raise Refused(408, "the request did not arrive in time", CLOSE) from None
        if len(parts) > limit or (length.isdecimal() and int(length) > limit):
            raise Refused(413, f"a request has at most {limit} bytes", CLOSE)
        return bytes(parts)

    async def _refuse(self, scope: Scope, send: Send, refused: Refused) -> None:
        body = json.dumps(self._explain(scope["path"], refused.status, str(refused))).encode()
        fields = {"content-type": "application/json", "content-length": str(len(body)), **refused.headers}
        raw = [(key.encode(), value.encode()) for key, value in fields.items()]
        await send({"type": "http.response.start", "status": refused.status, "headers": raw})
        await send({"type": "http.response.body", "body": body})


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


def _name(host: str) -> str:
    """``host`` without its port."""
    bare, colon, port = host.lower().rpartition(":")
    return bare if colon and port.isdecimal() else host.lower()
