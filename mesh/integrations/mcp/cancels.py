"""Connects an MCP ``notifications/cancelled`` to its call, and to the task of a call without a key.

Only that notification cancels a task. A call also ends when its connection closes, its client exits or the gateway
stops, and the SDK reports all of these alike, by cancelling the handler. Then the task continues.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import anyio
from mcp import MCPError
from mcp.server.streamable_http import REQUEST_CANCELLED

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.integrations.gateway.base.stopping import Stopped, Stopping
from gossamer.mesh.integrations.mcp.content import error_name, reason
from gossamer.mesh.integrations.mcp.tool_access import ToolAccess
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.tasks import start_later

CANCEL_S = 15.0  # longer than a cancel waits for a majority
CANCEL_AGAIN_S = 1.0  # between attempts
CANCEL_MAX_S = 3600.0  # for all attempts; a longer outage has an operator
CANCELS_MAX = 1000  # cancels that are repeated at a time; further ones are given up after ``CANCEL_S``
INTERRUPTED_MAX = 10_000  # interrupted calls whose task can still be canceled; the oldest is forgotten

log = escaping_logger("gossamer.gateway")


class OpenCall:
    """A call that its client may cancel."""

    def __init__(self) -> None:
        self.scope = anyio.CancelScope()
        self._cancel_task: Callable[[], None] | None = None

    @property
    def has_task(self) -> bool:
        return self._cancel_task is not None

    def add_task(self, access: ToolAccess, id: str, stopping: Stopping) -> None:
        """Let a cancel of the call end this task too, also one that has arrived during the submission."""
        self._cancel_task = lambda: _start_cancel(access, id, stopping)
        if self.scope.cancel_called:
            self.cancel()

    def cancel(self) -> None:
        self.scope.cancel()
        if self._cancel_task is not None:
            self._cancel_task()
            self._cancel_task = None


class CallTable:
    """The calls that a cancel can name, by a key that is made from their request id."""

    def __init__(self) -> None:
        self._open: dict[str, list[OpenCall]] = {}  # bounded by the open requests
        # A cancel may follow the end of its call: some clients close the connection first, and on stdio the SDK
        # interrupts the call before it passes the notification on.
        self._interrupted: BoundedDict[str, OpenCall] = BoundedDict(INTERRUPTED_MAX)

    def __contains__(self, key: str) -> bool:
        return key in self._open or key in self._interrupted

    @contextmanager
    def cancellable(self, key: str) -> Iterator[OpenCall]:
        """Run a call. If its client cancels it, raise the error that ends its response."""
        call = OpenCall()
        self._interrupted.pop(key, None)  # its client has used the id again
        self._open.setdefault(key, []).append(call)
        try:
            with call.scope:
                yield call
        except asyncio.CancelledError:
            if call.has_task:
                self._interrupted[key] = call
            raise
        finally:
            self._open[key].remove(call)
            if not self._open[key]:
                del self._open[key]
        if call.scope.cancelled_caught:
            raise MCPError(REQUEST_CANCELLED, "Request cancelled")

    def cancel(self, key: str) -> None:
        for call in self._open.get(key, ()):
            call.cancel()
        if (interrupted := self._interrupted.pop(key, None)) is not None:
            interrupted.cancel()


def _start_cancel(access: ToolAccess, id: str, stopping: Stopping) -> None:
    limit_s = CANCEL_MAX_S if len(stopping.background) < CANCELS_MAX else CANCEL_S
    work = start_later(_cancel(access, id, stopping, limit_s), "cancel a task")
    stopping.background.add(work)
    work.add_done_callback(stopping.background.discard)


async def _cancel(access: ToolAccess, id: str, stopping: Stopping, limit_s: float) -> None:
    """Repeat the cancel of a task until it is stored or refused, since the client cannot. Logs it if that fails."""
    trouble = "no answer"
    try:
        with suppress(TimeoutError, Stopped):
            async with stopping.limit(CANCEL_S), asyncio.timeout(limit_s):
                while True:
                    try:
                        await access.cancel(id)
                    except Exception as failed:  # noqa: BLE001 - the client no longer listens
                        trouble = reason(failed)
                        if stopping.has_begun or error_name(failed) in ("TaskOver", "UnknownTask", "AccessDenied"):
                            return
                    else:
                        trouble = ""
                        return
                    await asyncio.sleep(CANCEL_AGAIN_S)
    finally:
        if trouble:
            log.warning("a client canceled its call, and the task %s could not be canceled: %s", id, trouble)
