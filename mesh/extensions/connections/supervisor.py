"""Supervises a connection to an external server: applies timeouts, reconnects with backoff, and reports its state."""

import asyncio
import logging
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from random import Random
from typing import Any, Literal

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.errors import Closed
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.core.metrics import Count
from gossamer.mesh.extensions.connections.events import AdapterDown, AdapterUp
from gossamer.mesh.protocol.facts import Fact
from gossamer.transport.backoff import Backoff

OPEN_S = 10.0  # timeout to connect and log in
CALL_S = 30.0  # timeout for one use of the driver, unless the caller gives another limit
CLOSE_S = 3.0  # timeout of a close; then the connection is abandoned
PAUSE_MIN_S = 0.1  # delay before the next attempt; it doubles with each failure in a row
PAUSE_MAX_S = 5.0
REASON_CHARS_MAX = 300

CHECK_SERVER = "Check that the server runs, and its address, password and TLS in the URL"
CHECK_CERTIFICATE = "Give its CA as cacert=FILE in the URL, and use a host name that matches the certificate"

log = logging.getLogger("gossamer.adapters")


class Supervisor[T]:
    """One connection, which is opened when it is needed. Several tasks may use it at once.

    A node gets one from ``AdaptersExtension.supervise``. A command creates its own, and closes it with ``aclosing``.
    The owner may set ``detail``, which returns its text for ``gossamer status``, such as "3 entries".
    """

    def __init__(
        self,
        kind: str,
        url: Url,
        create: Callable[[Url], AbstractAsyncContextManager[T]],
        *,
        emit: Callable[[Fact], None] = lambda _: None,
        rng: Random | None = None,
        count: Count | None = None,
    ) -> None:
        self.kind = kind
        self.url = url
        self.state: Literal["connecting", "up", "down"] = "connecting"
        self.error: AdapterError | None = None  # while it is down
        self.detail: Callable[[], str] = lambda: ""
        self.is_closed = False
        self._create = create
        self._emit = emit
        self._backoff = Backoff(PAUSE_MIN_S, PAUSE_MAX_S, rng or Random(0))
        self._open: tuple[T, AsyncExitStack] | None = None
        self._changing = asyncio.Lock()  # held while a connection is opened or closed
        self._retry_at = 0.0
        self._count = count or Count()  # counts failures

    @asynccontextmanager
    async def use(self, timeout: float | None = CALL_S) -> AsyncIterator[T]:
        """The connected driver, for a block of at most ``timeout`` seconds. After a failure this waits for the pause.

        Raises ``AdapterError`` if the connection fails, or if the block raises or takes too long. The connection is
        then closed, so keep other work out of the block. Raises ``Closed`` after ``aclose``.
        """
        opened = await self._connect()
        try:
            async with asyncio.timeout(timeout) as limit:
                yield opened[0]
        except Exception as failed:  # noqa: BLE001 - each client library has its own errors
            if self.is_closed:
                raise Closed(f"the connection to {self.url}") from None
            error = self._explain(failed, timeout if limit.expired() else None)
            if self._open is opened:  # else another user has noticed it first
                self._open = None
                self.failed(error)
                async with self._changing:
                    await self._disconnect(opened[1])
            raise error from None
        if self._open is opened:
            self.succeeded()

    async def retry[R](self, work: Callable[[T], Awaitable[R]], timeout: float | None = CALL_S) -> R:
        """Repeat ``work`` with the driver until it succeeds. Raises ``Closed``."""
        while True:
            with suppress(AdapterError):
                async with self.use(timeout) as driver:
                    return await work(driver)

    def succeeded(self) -> None:
        """Report that the server works. The end of a ``use`` does so; a block that runs for long calls this itself."""
        was = self.state
        self.state = "up"
        self.error = None
        self._backoff.reset()
        if was != "up":
            self._emit(AdapterUp(self.kind, str(self.url)))

    def failed(self, error: AdapterError) -> None:
        """Report that it does not work. ``use`` does so; an owner that stops for its own reason calls this itself."""
        was = self.state
        self.state = "down"
        self.error = error
        self._count.add()
        self._retry_at = asyncio.get_running_loop().time() + self._backoff.next_s()
        if was != "down":
            self._emit(AdapterDown(self.kind, str(self.url), error.reason, error.remedy))

    def describe(self) -> dict[str, Any]:
        """The state as plain values, for ``gossamer status`` and ``doctor``."""
        return {
            "kind": self.kind,
            "url": str(self.url),
            "state": self.state,
            "detail": self.detail(),
            "problem": self.error.reason if self.error else "",
            "remedy": self.error.remedy if self.error else "",
        }

    async def aclose(self) -> None:
        """Close the connection for good, within ``CLOSE_S``."""
        self.is_closed = True
        opened = self._open
        self._open = None
        if opened is not None:
            await self._disconnect(opened[1])

    async def _connect(self) -> tuple[T, AsyncExitStack]:
        if self._open is not None:
            return self._open
        error_before = self.error
        async with self._changing:
            if self._open is not None:
                return self._open
            if self.error and self.error is not error_before:  # one attempt serves all that waited for it
                raise AdapterError(self.error.reason, self.error.remedy)
            if (pause_s := self._retry_at - asyncio.get_running_loop().time()) > 0:
                await asyncio.sleep(pause_s)
            stack = AsyncExitStack()
            if not self.is_closed:
                try:
                    async with asyncio.timeout(OPEN_S) as limit:
                        driver = await stack.enter_async_context(self._create(self.url))
                except Exception as failed:  # noqa: BLE001 - as in ``use``
                    self.failed(error := self._explain(failed, OPEN_S if limit.expired() else None))
                    raise error from None
            if self.is_closed:
                await self._disconnect(stack)
                raise Closed(f"the connection to {self.url}")
            self._open = driver, stack
            return self._open

    async def _disconnect(self, stack: AsyncExitStack) -> None:
        try:
            async with asyncio.timeout(CLOSE_S):
                await stack.aclose()
        except Exception as failed:  # noqa: BLE001 - usual for a connection that has failed
            log.debug("closing %s failed: %s", self.url, self._explain(failed, None).reason)

    def _explain(self, failed: Exception, timed_out_s: float | None) -> AdapterError:
        """One printable line without a password. The library's error is not kept as its cause, for the same reason."""
        while isinstance(failed, ExceptionGroup):
            failed = failed.exceptions[0]
        if timed_out_s is not None:
            reason = f"no answer within {timed_out_s:g} s"
            remedy = CHECK_SERVER
        elif isinstance(failed, AdapterError):
            reason = failed.reason
            remedy = failed.remedy
        else:
            reason = f"{type(failed).__name__}: {failed}".removesuffix(": ")
            is_certificate = isinstance(failed, ssl.SSLCertVerificationError) or "certificate verify" in reason
            remedy = CHECK_CERTIFICATE if is_certificate else CHECK_SERVER
        if self.url.has_padded_password:
            remedy = (
                f"Remove the spaces around the password in {self.url.password_file}, unless they belong to it. {remedy}"
            )
        line = "".join(each if each.isprintable() else " " for each in self.url.hide(reason)[:REASON_CHARS_MAX])
        return AdapterError(" ".join(line.split()).rstrip("."), remedy)
