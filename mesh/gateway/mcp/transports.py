"""The three ways to an MCP server: a local process, Streamable HTTP, and the older HTTP with server-sent events.

The SDK reports most failures as "Connection closed" or "Server returned an error response". Here they get their cause.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from ssl import SSLContext
from typing import Any

import httpx2
from mcp import StdioServerParameters
from mcp.client.sse import sse_client
from mcp.client.stdio import stdio_client
from mcp.client.streamable_http import streamable_http_client

from mesh.gateway.backends.imported import ANSWER_S, Failure, SessionLost
from mesh.gateway.base.values import REQUEST_BYTES_MAX
from mesh.gateway.http.outbound import Outbound, Token, explain_status, own_machine, token_now

LAST_LINES, LAST_CHARS = 5, 300  # of a process's error output, in the cause of its end
LAST_WORDS_S = 0.5  # how long that output is waited for; a child of the process may hold it open
CLOSE_S = 2.0  # for the request that ends a session
SESSION = "mcp-session-id"


class Process:
    """A server that ``command`` starts here. Its error output goes to ours."""

    def __init__(self, command: Sequence[str], env: Mapping[str, str] | None, cwd: str | Path | None) -> None:
        if not command:
            raise ValueError('a command is a list of words, such as ["npx", "some-server"]')
        program, *arguments = map(os.fspath, command)
        self.where = program  # arguments may hold secrets
        self._parameters = StdioServerParameters(command=program, args=arguments, env=dict(env or {}), cwd=cwd)
        self._last: deque[str] = deque(maxlen=LAST_LINES)
        self._copying: threading.Thread | None = None

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Any]:
        """Start the process, and yield the SDK's streams."""
        reading, writing = os.pipe()
        self._last = deque(maxlen=LAST_LINES)
        self._copying = threading.Thread(target=_copy, args=(reading, self._last), name="mcp stderr", daemon=True)
        self._copying.start()
        with os.fdopen(writing, "w") as errors:
            async with stdio_client(self._parameters, errors) as streams:
                errors.close()  # the process has its own copy
                yield streams

    async def ended(self) -> str:
        """Say why the connection has ended."""
        if self._copying is not None:
            await asyncio.to_thread(self._copying.join, LAST_WORDS_S)
        last = " | ".join([*self._last])[-LAST_CHARS:]
        return "its process has ended" + (f"; its last output was: {last}" if last else "")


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
        self.failure, self.status = failure, response.status_code
        self.is_call = is_call(response.request)


def is_call(request: Any) -> bool:
    """Whether an HTTP request calls a tool."""
    return b'"tools/call"' in request.content


class Web:
    """A server at ``url``."""

    def __init__(self, url: str, token: Token, allow: Iterable[str], tls: SSLContext | None) -> None:
        self._url, self._token, self._tls = url, token, tls
        self._outbound = Outbound((*allow, *own_machine(url)))

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Any]:
        """Yield the SDK's streams for Streamable HTTP."""
        async with (
            self._client(self._explain) as http,
            streamable_http_client(
                self._url, http_client=http, keep_open_on_network_error=True, max_sse_event_size=REQUEST_BYTES_MAX
            ) as streams,
        ):
            yield streams

    def open_events(self, on_end: Callable[[], None]) -> Any:
        """Like ``open``, for the transport of protocol 2024-11-05. It sends nothing more after a refused request."""

        async def check(response: Any) -> None:
            if response.is_error:
                on_end()
                raise self._refusal(response)

        return sse_client(
            self._url, httpx_client_factory=lambda **_: self._client(check), max_sse_event_size=REQUEST_BYTES_MAX
        )

    async def ended(self) -> str:
        """Say why the connection has ended."""
        return "it has closed the connection"

    def _client(self, on_response: Any) -> Any:
        hooks = {"request": [self._prepare], "response": [on_response]}
        timeout = httpx2.Timeout(ANSWER_S, read=None)
        return self._outbound.client(httpx2, tls=self._tls, timeout=timeout, event_hooks=hooks)

    async def _prepare(self, request: Any) -> None:
        if token := token_now(self._token):
            request.headers["authorization"] = f"Bearer {token}"
        if request.method == "DELETE":
            request.extensions["timeout"] = httpx2.Timeout(CLOSE_S).as_dict()

    async def _explain(self, response: Any) -> None:
        """Raise ``Refusal`` for a response with an error status, unless the SDK needs to read it."""
        request, status = response.request, response.status_code
        if request.method != "POST" or not response.is_error or request.headers.get("mcp-method") == "server/discover":
            return  # an older server refuses that request in any way, and the SDK then tries the older handshake
        body = b""
        if status in (400, 404, 500):
            body = await response.aread()
        if SESSION in request.headers and (status == 404 or (status == 400 and b"session" in body.lower())):
            raise Refusal(SessionLost("it no longer knows the session"), response)  # many servers answer 400 for 404
        if b'"jsonrpc"' not in body:
            raise self._refusal(response)

    def _refusal(self, response: Any) -> Refusal:
        return Refusal(Failure(explain_status(response.status_code, has_token=bool(self._token))), response)
