"""A request whose body is a stream of items from this program."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable
from typing import Any

from mesh.base.error_texts import summary
from mesh.messaging.content.failures import FAILED, HandlerFault, shortened
from mesh.messaging.content.handler import Handler
from mesh.messaging.content.received import handling
from mesh.transport.identity import NodeId


class UploadStream(Handler):
    """A stream handler that ``peer`` may open once, to read the body of a request from this node."""

    __slots__ = ("_cause", "_items", "error", "feed", "peer")

    def __init__(self, peer: NodeId, items: AsyncIterable[Any]) -> None:
        super().__init__(self._make)
        self.peer = peer
        self._items = items
        self._cause = handling.get()
        self.feed: object = None  # the outgoing stream, once ``peer`` has opened it
        self.error: Exception | None = None  # raised by ``items``, and raised again to the caller of the request

    def fault(self, error: Exception) -> HandlerFault:
        """Keep the error for the caller, and return the fault to send to ``peer``."""
        self.error = error
        return HandlerFault(FAILED, shortened(summary(error)))

    async def _make(self, request: object) -> AsyncGenerator[Any, None]:
        handling.set(self._cause)  # calls that the iterator makes continue the trace of the caller
        try:
            async for item in self._items:
                yield item
        except Exception as error:
            self.error = error
            raise
        finally:
            if isinstance(self._items, AsyncGenerator):
                await self._items.aclose()
