"""Limits how many messages one handler processes at once: ``on_message(max_concurrency=…)``.

A message cannot wait for this in the backlog, since only its decoded body shows which handlers it is for. A semaphore
would lose the backlog's order, in which senders take turns and urgent messages come first.
"""

import asyncio
import inspect
from collections import deque
from collections.abc import Callable
from typing import Any

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.transport.identity import NodeId

type _Queue = deque[asyncio.Future[None]]

log = escaping_logger("gossamer")


class HandlerSlots:
    """A fair semaphore. A slot passes directly to the next message, so none is free while messages wait."""

    def __init__(self, limit: int) -> None:
        self._free = limit
        self._may_warn = limit > 1
        self._queues: dict[NodeId, tuple[_Queue, _Queue]] = {}  # urgent and normal; the next sender comes first

    def try_acquire(self) -> bool:
        if not self._free:
            return False
        self._free -= 1
        return True

    async def wait(self, sender: NodeId, *, is_urgent: bool) -> None:
        """Acquire a slot, after ``try_acquire`` has failed."""
        if sender not in self._queues:
            self._queues[sender] = deque(), deque()
        urgent, normal = self._queues[sender]
        queue = urgent if is_urgent else normal
        granted = asyncio.get_running_loop().create_future()
        queue.append(granted)
        try:
            await granted
        except asyncio.CancelledError:
            if granted in queue:
                queue.remove(granted)
            elif not granted.cancelled():
                self.release()  # the slot came together with the cancellation
            raise

    def call(self, function: Callable[[Any], Any], message: object) -> Any:
        """Call the handler, and warn once if it cannot use several slots. A plain one may return an awaitable."""
        result = function(message)
        if self._may_warn and not inspect.isawaitable(result):
            self._may_warn = False
            log.warning(
                "the handler %s processes one message at a time despite its max_concurrency, since a plain function "
                "blocks the node's event loop. Write `async def`, and use `await asyncio.to_thread(work)` in it",
                getattr(function, "__qualname__", function),
            )
        return result

    def release(self) -> None:
        while self._queues:
            sender = next(iter(self._queues))
            urgent, normal = self._queues.pop(sender)
            if not (urgent or normal):
                continue
            self._queues[sender] = urgent, normal
            granted = (urgent or normal).popleft()
            if not granted.cancelled():
                granted.set_result(None)
                return
        self._free += 1
