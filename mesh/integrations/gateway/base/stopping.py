"""Ends the open requests of a gateway that stops, so that each still gets a response with the reason."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

OPEN_S = 2  # how long open requests and streams may continue when the gateway stops


class Stopped(Exception):
    """The gateway has stopped, and has cancelled what a request waited for."""

    def __init__(self) -> None:
        super().__init__("the gateway was stopped")

    @property
    def of_call(self) -> str:
        """The text for a client that has no task to come back to."""
        return f"{self} before the result. The function may have run; if that does no harm, send the request again"


class Stopping:
    """Cancels the waiting requests of one server at shutdown. The server limits their number."""

    def __init__(self) -> None:
        self._open: dict[asyncio.Timeout, float] = {}  # each with its ``grace_s``
        self._since: float | None = None
        self.background: set[asyncio.Task[None]] = set()  # work that outlives its request, inside ``limit``

    @property
    def has_begun(self) -> bool:
        return self._since is not None

    def begin(self) -> None:
        """Start the grace period of all open requests."""
        if self._since is None:
            self._since = asyncio.get_running_loop().time()
            for timeout, grace_s in self._open.items():
                timeout.reschedule(self._since + grace_s)

    async def finish(self) -> None:
        """Wait for the ``background`` work, which the stop limits."""
        self.begin()
        if self.background:
            await asyncio.wait(self.background)

    @asynccontextmanager
    async def limit(self, grace_s: float | None = None) -> AsyncIterator[None]:
        """Cancel the block ``grace_s`` after the stop has begun, by default ``OPEN_S``, and raise ``Stopped``."""
        grace_s = OPEN_S if grace_s is None else grace_s
        timeout = asyncio.timeout_at(None if self._since is None else self._since + grace_s)
        try:
            async with timeout:
                self._open[timeout] = grace_s
                yield
        except TimeoutError:
            if timeout.expired():
                raise Stopped from None
            raise
        finally:
            self._open.pop(timeout, None)
