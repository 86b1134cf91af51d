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
    from mesh.keepers.archives import Archives

ARCHIVES = ("records", "blobs")


class KeepersExtension(Extension):
    """Creates the archives at first use, at the first request, or at the start if this node has stored some."""

    control = ("mesh.keepers.control",)

    def __init__(self) -> None:
        self._archives: Archives | None = None
        self.on_task: Callable[[], None] = lambda: None  # this node has its first task of format 2

    def open(self, context: Context) -> None:
        super().open(context)
        for name in ARCHIVES:
            context.serve(f"mesh/{name}", self._handler(name))
        context.metrics.queue(
            "blob_requests",
            "bytes",
            "Requests about blobs and tasks of format 2 for one keeper. At the limit they fail for that keeper.",
            self._fill,
        )

    def _fill(self) -> Fill:
        archives = self._archives.archives.values() if self._archives else ()
        return max((each.questions.fill() for each in archives), default=EMPTY)

    def start(self) -> None:
        for name in ARCHIVES:
            if not self.context.store(f"mesh.{name}").is_empty:
                self.archives.archive(name)

    @property
    def archives(self) -> Archives:
        """Raises ``Closed``."""
        if self._archives is None:
            from mesh.keepers.archives import Archives

            context = self.context
            self._archives = Archives(context.node, context, context.config.state.blob_bytes_max)
            self._archives.records.on_first("task", self.on_task)
        return self._archives

    def _handler(self, name: str) -> Callable[[Request[bytes]], Awaitable[bytes]]:
        async def answer(request: Request[bytes]) -> bytes:
            with suppress(Closed):
                return await self.archives.answer(name, request)
            return b""  # this node ends, as the asker sees soon

        return answer

    async def drain(self, grace_s: float) -> None:
        if self._archives is not None:
            self.context.announce("stopping")

    async def hand_over(self, deadline: float) -> None:
        if self._archives is not None:
            await self._archives.hand_over(deadline - self.context.clock())

    def close(self) -> None:
        archives, self._archives = self._archives, None
        if archives is not None:
            archives.close()
        super().close()
