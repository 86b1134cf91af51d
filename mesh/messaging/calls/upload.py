"""A request whose body is a stream of items from this program."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable
from typing import Any

from mesh.base.error_texts import summary
from mesh.messaging.content.failures import FAILED, Fault, shortened
from mesh.messaging.content.handler import Handler
from mesh.messaging.content.received import handling
from mesh.transport.identity import NodeId


class UploadStream(Handler):
    """What ``peer`` may open once, as if it were a handler's stream. ``wrong``: what making the items raised; that is
    for the program that asked, in the first place."""

    __slots__ = ("_cause", "_items", "feed", "peer", "wrong")

    def __init__(self, peer: NodeId, items: AsyncIterable[Any]) -> None:
        super().__init__(self._make)
        self.peer, self._items, self._cause = peer, items, handling.get()
        self.feed: object = None  # what sends them, once ``peer`` reads
        self.wrong: Exception | None = None

    def fault(self, wrong: Exception) -> Fault:
        """What ``peer`` is told of it."""
        self.wrong = wrong
        return Fault(FAILED, shortened(summary(wrong)))

    async def _make(self, request: object) -> AsyncGenerator[Any, None]:
        handling.set(self._cause)  # what the items need follows from what the asker handles, not from the question
        try:
            async for each in self._items:
                yield each
        except Exception as wrong:
            self.wrong = wrong
            raise
        finally:
            if isinstance(self._items, AsyncGenerator):
                await self._items.aclose()
