"""Lets the undos of a task wait for a function that still runs at its provider, although the call has ended.

A cancel or a timeout stops neither a thread nor a call with a key. So the caller asks the provider when the function
ends, and reports that request to its task like a thread of its own. A call is identified by its ``Ask.transfer``.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.function_threads import JOBS
from gossamer.mesh.extensions.agents.wire import CALL_END
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import start_later

WAIT_S = 3600.0  # as long as undos wait for a thread


class CallEnds:
    """Both sides of ``CALL_END`` on one node."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._running: dict[tuple[NodeId, int], asyncio.Event] = {}
        context.serve(CALL_END, self._on_request)

    def follow(self, provider: NodeId, transfer: int) -> None:
        """Report a call without a response to the running task, if that has undos."""
        jobs = JOBS.get()
        if jobs is not None and jobs.is_wanted is not None and jobs.is_wanted():
            jobs.follow(start_later(self._wait(provider, transfer), "end of a call"))

    async def _wait(self, provider: NodeId, transfer: int) -> None:
        # A provider that cannot be reached, or runs 0.8, is not waited for.
        with suppress(MeshError):
            await self._context.request(provider, CALL_END, transfer, timeout=WAIT_S)

    def begin(self, caller: NodeId, transfer: int) -> None:
        """Note that a function begins on this node."""
        self._running.setdefault((caller, transfer), asyncio.Event())

    def end(self, caller: NodeId, transfer: int) -> None:
        if (ended := self._running.pop((caller, transfer), None)) is not None:
            ended.set()

    async def _on_request(self, request: Request[int]) -> None:
        if (ended := self._running.get((request.sender, request.body))) is not None:
            await ended.wait()
