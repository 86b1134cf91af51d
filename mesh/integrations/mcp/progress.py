"""Sends the MCP progress notifications of one call. The SDK sends them only if the client gave a progress token."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import anyio

from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.integrations.mcp.content import MESSAGE_CHARS_MAX
from gossamer.transport.tasks import start_later

RISE = 1e-6  # progress has to rise with each report, also where only the text is new
HEARTBEAT_S = 5.0  # progress is reported at least this often: clients give up on a silent call, many after 60 s


class Progress:
    """Reports progress. ``total`` is the final value, if known. ``blank`` is the message of a heartbeat."""

    def __init__(self, session: Any) -> None:
        self.value = 0.0
        self.total: float | None = None
        self.blank: str | None = None
        self._session = session
        self._sending = asyncio.Lock()
        self._reported = asyncio.Event()
        self._beating: asyncio.Task[None] | None = None

    async def report(self, value: float, text: str) -> None:
        async with self._sending:  # the heartbeat must not overtake a report
            self._reported.set()
            self.value = max(value, self.value + RISE)
            await self._session.report_progress(self.value, self.total, text[:MESSAGE_CHARS_MAX] or self.blank)

    @contextmanager
    def heartbeat(self) -> Iterator[None]:
        """Report progress whenever the block has been silent for ``HEARTBEAT_S``."""
        self._beating = start_later(self._beat(), "progress of a call")
        try:
            yield
        finally:
            self.stop_heartbeat()

    def stop_heartbeat(self) -> None:
        if self._beating is not None:
            self._beating.cancel()

    async def _beat(self) -> None:
        with suppress(anyio.ClosedResourceError, anyio.BrokenResourceError):  # the SDK then cancels the call
            while True:
                self._reported.clear()
                if not await wait_for_event(self._reported, HEARTBEAT_S):
                    await self.report(self.value, "")
