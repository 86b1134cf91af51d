"""The MCP client transports: a local process, Streamable HTTP, and the older HTTP with server-sent events.

The SDK reports most failures as "Connection closed" or "Server returned an error response". This module adds the cause.
"""

import asyncio
import os
import sys
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from ssl import SSLContext
from typing import Any, cast

import httpx2
from mcp import StdioServerParameters
from mcp.client.sse import sse_client
from mcp.client.stdio import stdio_client
from mcp.client.streamable_http import streamable_http_client

from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.extensions.http.limits import REQUEST_BYTES_MAX
from gossamer.mesh.integrations.gateway.backends.http_errors import explain_response
from gossamer.mesh.integrations.gateway.backends.imported import ANSWER_S, Failure, RateLimited, SessionLost, cause_of
from gossamer.mesh.integrations.gateway.http.outbound import Outbound, Token, own_machine, token_now
from gossamer.mesh.integrations.gateway.http.retry_after import asked_pause_s
from gossamer.transport.tasks import resolve_if_pending

# How much of a process's error output is shown in the cause of its end.
LAST_LINES = 5
LAST_CHARS = 300
EXIT_CAUSE_S = 0.5  # how long that output is waited for; a child of the process may hold it open
EXIT_CHECK_S = 0.25  # how often a process is checked for its end
BODY_S = 5.0  # timeout for the body of an error response
CLOSE_S = 2.0  # timeout for the request that ends a session
SESSION = "mcp-session-id"


class Process:
    """The stdio transport, to a server that ``command`` starts. Its standard error is forwarded to ours."""

    def __init__(self, command: Sequence[str], env: Mapping[str, str] | None, cwd: str | Path | None) -> None:
        if not command:
            raise ValueError('a command must be a list of strings, such as ["npx", "some-server"]')
        program, *arguments = map(os.fspath, command)
        self.where = program  # arguments may hold secrets
        self._parameters = StdioServerParameters(command=program, args=arguments, env=dict(env or {}), cwd=cwd)
        self._last: deque[str] = deque(maxlen=LAST_LINES)
        self._copying: threading.Thread | None = None
        self._process: Any = None

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Any]:
        """Start the process, and yield the SDK's streams."""
        reading, writing = os.pipe()
        self._last = deque(maxlen=LAST_LINES)
        self._copying = threading.Thread(target=_copy, args=(reading, self._last), name="mcp stderr", daemon=True)
        self._copying.start()
        with os.fdopen(writing, "w") as errors:
            async with (opening := stdio_client(self._parameters, errors)) as streams:
                errors.close()  # the process has its own copy
                self._process = cast(Any, opening).gen.ag_frame.f_locals.get("process")  # the SDK does not offer it
                yield streams

    async def watch(self) -> None:
        """End the connection when the process ends. Its output stays open as long as one of its children has it."""
        process = self._process
        if process is None or process.returncode == 0:  # it has only launched the server
            return
        await wait_until(lambda: process.returncode is not None, EXIT_CHECK_S)  # ``wait`` also waits for the output
        await asyncio.sleep(EXIT_CAUSE_S)
        await process.stdout.aclose()

    async def ended(self) -> str:
        """Say why the connection has ended."""
        if self._copying is not None:
            await asyncio.to_thread(self._copying.join, EXIT_CAUSE_S)
        last = " | ".join([*self._last])[-LAST_CHARS:]
        return "the server process has ended" + (f"; its last output was: {last}" if last else "")


def _copy(pipe: int, last: deque[str]) -> None:
    with open(pipe, errors="replace") as output:
        while line := output.readline(1 << 16):
            if line.strip():
                last.append(line.strip()[:LAST_CHARS])
            with suppress(OSError, ValueError, AttributeError):  # ours is closed, and the process must not block
                sys.stderr.write(line)


class Refusal(httpx2.RequestError):
    """Carries ``failure`` through the SDK, which passes an error of this type on to the request that caused it."""

    def __init__(self, failure: Failure, response: Any) -> None:
        super().__init__(str(failure))
        self.failure = failure
        self.status = response.status_code


def _as_request_error(limited: RateLimited) -> RateLimited:
    """Return ``limited`` as an error after which the SDK's older transport stays open: only an ``OAuthError`` does."""
    from mcp.client.oauth import OAuthError  # here, since it takes a third of a second

    class RequestLimited(RateLimited, OAuthError): ...

    return RequestLimited(str(limited), limited.pause_s)


def is_call(request: Any) -> bool:
    """Whether an HTTP request calls a tool."""
    return b'"tools/call"' in request.content


class Web:
    """The HTTP transports, to the server at ``url``."""

    def __init__(self, url: str, token: Token, allow: Iterable[str], tls: SSLContext | None) -> None:
        self._url = url
        self._token = token
        self._tls = tls
        self._outbound = Outbound((*([allow] if isinstance(allow, str) else allow), *own_machine(url)))
        self._broken: asyncio.Future[str] | None = None  # why the stream of the older transport has ended

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Any]:
        """Yield the SDK's streams for Streamable HTTP."""
        self._broken = None
        async with (
            self._client(self._explain) as http,
            streamable_http_client(
                self._url, http_client=http, keep_open_on_network_error=True, max_sse_event_size=REQUEST_BYTES_MAX
            ) as streams,
        ):
            yield streams

    @asynccontextmanager
    async def open_events(self, on_end: Callable[[], None]) -> AsyncIterator[Any]:
        """Like ``open``, for the transport of protocol 2024-11-05. It ends at a refused request, except a 429."""

        def note(cause: str) -> None:
            resolve_if_pending(broken, cause)

        async def check(response: Any) -> None:
            if (limited := await self._rate_limit(response)) is not None:
                raise _as_request_error(limited) if response.request.method == "POST" else Refusal(limited, response)
            if response.is_error:
                refusal = Refusal(Failure(self._cause(response, await _body(response))), response)
                note(str(refusal))
                on_end()
                raise refusal

        self._broken = broken = asyncio.get_running_loop().create_future()
        try:
            async with sse_client(
                self._url, httpx_client_factory=lambda **_: self._client(check), max_sse_event_size=REQUEST_BYTES_MAX
            ) as streams:
                yield streams
        except* httpx2.SSEError as failed:
            note(f"the server's event stream cannot be read: {cause_of(failed)}")
            raise

    async def watch(self) -> None:
        """Return at once: the SDK notices the end of a connection."""

    async def ended(self) -> str:
        """Say why the connection has ended."""
        if (broken := self._broken) is not None:
            await asyncio.wait([broken], timeout=EXIT_CAUSE_S)  # the SDK fails the requests before it raises the cause
        return broken.result() if broken is not None and broken.done() else "the server has closed the connection"

    def _client(self, on_response: Any) -> Any:
        hooks = {"request": [self._prepare], "response": [on_response]}
        timeout = httpx2.Timeout(ANSWER_S, read=None)
        return self._outbound.client(httpx2, tls=self._tls, server=self._url, timeout=timeout, event_hooks=hooks)

    async def _prepare(self, request: Any) -> None:
        if token := token_now(self._token):
            request.headers["authorization"] = f"Bearer {token}"
        if request.method == "DELETE":
            request.extensions["timeout"] = httpx2.Timeout(CLOSE_S).as_dict()

    async def _explain(self, response: Any) -> None:
        """Raise ``Refusal`` for a response with an error status, unless the SDK needs to read it."""
        request = response.request
        status = response.status_code
        if request.method == "POST" and (limited := await self._rate_limit(response)) is not None:
            raise Refusal(limited, response)
        if request.method != "POST" or not response.is_error or request.headers.get("mcp-method") == "server/discover":
            return  # an older server refuses that request in any way, and the SDK then tries the older handshake
        body = await _body(response)
        cause = self._cause(response, body)
        if SESSION in request.headers and (status == 404 or (status == 400 and b"session" in body.lower())):
            raise Refusal(SessionLost(cause), response)  # many servers answer 400 for 404
        is_json = response.headers.get("content-type", "").lower().startswith("application/json")
        if status not in (400, 404, 500) or b'"jsonrpc"' not in body or not is_json:
            raise Refusal(Failure(cause), response)

    async def _rate_limit(self, response: Any) -> RateLimited | None:
        pause_s = asked_pause_s(response.status_code, response.headers)
        return None if pause_s is None else RateLimited(self._cause(response, await _body(response)), pause_s)

    def _cause(self, response: Any, body: bytes) -> str:
        return explain_response(response, body, has_token=bool(self._token))


async def _body(response: Any) -> bytes:
    """The body of an error response, or nothing if it does not arrive. The error then has only the status."""
    with suppress(TimeoutError, httpx2.RequestError):
        async with asyncio.timeout(BODY_S):
            return bytes(await response.aread())
    return b""
