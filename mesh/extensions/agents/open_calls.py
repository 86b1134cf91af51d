"""Tracks incoming calls, so that a graceful shutdown can finish them after redirecting their callers."""

import asyncio
from contextlib import suppress
from typing import Any

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.wire import STOPPING
from gossamer.mesh.messaging.content.received import Request, at_work
from gossamer.transport.identity import NodeId

NOTICE_S = 1.0  # guess: for a caller to confirm that it knows of the stop. Its next call may be lost otherwise


class OpenCalls:
    """The calls of other members that run on this node, and the members that have called it."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._callers: dict[NodeId, None] = {}
        self._running: dict[asyncio.Task[Any], None] = {}
        self._is_closed = False
        context.serve(STOPPING, self._on_stopping)

    def refuses(self, sender: NodeId) -> bool:
        """Whether it is too late for a call. This node's own calls may be part of one that is finishing."""
        return self._is_closed and sender != self._context.id

    def add(self, sender: NodeId) -> None:
        """Register the current asyncio task, which runs a call and sends its response."""
        if sender != self._context.id and (task := asyncio.current_task()) is not None:
            if sender not in self._callers:
                self._callers = {each: None for each in (*self._callers, sender) if each in self._context.peers}
            self._running[task] = None
            task.add_done_callback(self._running.pop)

    async def finish(self, timeout: float) -> None:
        """Wait until the callers have turned to other providers, and the running calls are answered. The node has
        announced that it is stopping."""
        until = self._context.clock() + timeout
        await asyncio.gather(*map(self._notify, self._callers))
        self._is_closed = True
        if others := [each for each in self._running if each is not at_work.get()]:  # a call may stop its own node
            await asyncio.wait(others, timeout=max(0.0, until - self._context.clock()))

    async def _notify(self, caller: NodeId) -> None:
        """Announce the stop. The response follows the member's calls, so none is in flight when the link closes."""
        if self._context.is_present(caller):
            with suppress(MeshError):
                await self._context.request(caller, STOPPING, timeout=NOTICE_S)

    async def _on_stopping(self, request: Request[None]) -> None:
        def is_known() -> bool:
            peer = self._context.peers.get(request.sender)
            return peer is None or peer.status == "stopping"

        await self._context.progress.wait_until(is_known)  # until the request's timeout, at most
