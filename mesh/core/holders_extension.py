"""The part that partial spaces and direct topics take in the start and the stop of a node."""

from __future__ import annotations

from mesh.base.callbacks import log
from mesh.core.extension import Context, Extension
from mesh.core.runtime import Runtime
from mesh.transport.base import SECOND

SETTLE_S = 0.25  # after the first member was met: by then it has listed the others, and its logs (guess)


class HoldersExtension(Extension):
    """Hands both over at a stop, while the other extensions hand over what they hold."""

    def open(self, context: Context) -> None:
        super().open(context)
        self._runtime.is_joining = lambda: context.is_joining(SETTLE_S)

    @property
    def _runtime(self) -> Runtime:
        return self.context.node._running("a partial space")

    @property
    def is_idle(self) -> bool:
        return not self._runtime.spaces.holders.holdings and self._runtime.topics.direct.is_idle

    async def hand_over(self, deadline: float) -> None:
        await self._runtime.topics.direct.hand_over()
        if self._runtime.spaces.holders.holdings:
            self.context.announce("stopping")
        for failure in await self._runtime.spaces.holders.hand_over(int(deadline * SECOND)):
            log.warning("this node stops, and %s", failure)
