"""The extension for blobs, and for the records of format 2."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from mesh.base.errors import Closed
from mesh.core.extension import Context, Extension
from mesh.core.metrics import EMPTY, Fill
from mesh.messaging.content.received import Request

if TYPE_CHECKING:
    from mesh.storage.blobs.shards import Shards

SHARDS = ("records", "blobs")


class KeepersExtension(Extension):
    """Creates the shards at first use, at the first request, or at the start if this node has stored some."""

    control = ("mesh.storage.blobs.control",)

    def __init__(self) -> None:
        self._shards: Shards | None = None
        self.on_task: Callable[[], None] = lambda: None  # this node has its first task of format 2

    def open(self, context: Context) -> None:
        super().open(context)
        for name in SHARDS:
            context.serve(f"mesh/{name}", self._handler(name))
        context.metrics.queue(
            "blob_requests",
            "bytes",
            "Requests about blobs and tasks of format 2 for one keeper. At the limit they fail for that keeper.",
            self._fill,
        )

    def _fill(self) -> Fill:
        shards = self._shards.shards.values() if self._shards else ()
        return max((each.questions.fill() for each in shards), default=EMPTY)

    def start(self) -> None:
        for name in SHARDS:
            if not self.context.store(f"mesh.{name}").is_empty:
                self.shards.shard(name)

    @property
    def shards(self) -> Shards:
        """Raises ``Closed``."""
        if self._shards is None:
            from mesh.storage.blobs.shards import Shards

            context = self.context
            self._shards = Shards(context.node, context, context.config.state.blob_bytes_max)
            self._shards.records.on_first("task", self.on_task)
        return self._shards

    def _handler(self, name: str) -> Callable[[Request[bytes]], Awaitable[bytes]]:
        async def answer(request: Request[bytes]) -> bytes:
            with suppress(Closed):
                return await self.shards.answer(name, request)
            return b""  # this node ends, as the asker sees soon

        return answer

    @property
    def has_data(self) -> bool:
        return self._shards is not None and not all(self.context.store(f"mesh.{name}").is_empty for name in SHARDS)

    async def drain(self, grace_s: float) -> None:
        if self._shards is not None:
            self.context.announce("stopping")

    async def hand_over(self, deadline: float) -> None:
        if self._shards is not None:
            await self._shards.hand_over(deadline - self.context.clock())

    def close(self) -> None:
        shards, self._shards = self._shards, None
        if shards is not None:
            shards.close()
        super().close()
