"""Hands over the data of the core when a node stops: partial spaces, direct topics and rights in bounded counters.

It is an extension only so that this runs at the same time as the hand-over of tasks and blobs.

A partial space is stored only by some members, its keepers, and by the nodes that have it open. A holding is this
node's copy of one. The frames of a direct topic go straight to its subscribers, and not through the overlay.
"""

from gossamer.mesh.core.disk_reads import DiskReads
from gossamer.mesh.core.escrow import Escrow
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.hand_over import Round, hand_over
from gossamer.mesh.core.runtime import Runtime

PAUSE_S = 0.01  # between counts of the spaces that are left


class HoldersExtension(Extension):
    """Runs the core's hand-over at each stop, and is the ``Share`` of the partial spaces (``hand_over.py``)."""

    def open(self, context: Context) -> None:
        super().open(context)
        self._escrow = Escrow(context, self._runtime.spaces)
        self._runtime.spaces.opened.read_disks_with(DiskReads(context, self._runtime).wait)
        holders = self._runtime.spaces.holders
        context.reports.explain.append(lambda: holders.offline_sources.explain(holders.private_replicas()))

    @property
    def _runtime(self) -> Runtime:
        return self.context.node._running("a partial space")

    @property
    def is_idle(self) -> bool:
        if self._escrow.at_risk():
            return False
        holders = self._runtime.spaces.holders
        return not (holders.holdings or self._unsent()) and self._runtime.topics.direct.is_idle

    @property
    def has_data(self) -> bool:
        """Whether members should get data of this node, including ordinary spaces and messages."""
        runtime = self._runtime
        holders = runtime.spaces.holders
        unsigned_bytes, _ = runtime.topics.publish_fill()
        outbox_bytes, _ = runtime.delivery.outbox.fill()
        has_sent = runtime.topics.published or unsigned_bytes or outbox_bytes
        return bool(holders.holdings or holders.written() or has_sent)

    def _unsent(self) -> list[str]:
        """The spaces with writes that end with this node, since it is meant for a mesh and has met no member."""
        context = self.context
        is_isolated = (
            context.node._expects_members and not context.joining.has_met and not context.search.knows_member()
        )
        return [replica.title for replica in self._runtime.spaces.holders.only_here()] if is_isolated else []

    async def _release(self) -> bool:
        """Whether each partial space has another keeper with a complete copy."""
        holdings = self._runtime.spaces.holders.holdings.values()
        return not any(holding.awaits_successor for holding in holdings)

    async def hand_over(self, deadline: float) -> None:
        await self._escrow.hand_over(deadline)
        await self._runtime.topics.direct.hand_over()
        if self._runtime.spaces.holders.holdings:
            self.context.members.announce("stopping")
        self._runtime.spaces.holders.begin_hand_over()
        await hand_over(self.context, self, deadline)

    async def move(self) -> Round:
        """Count the spaces that their keepers have not confirmed yet. ``begin_hand_over`` has started the transfers."""
        holders = self._runtime.spaces.holders
        left = holders.count_unconfirmed()
        if not left:
            await holders.wait_for_last_writes()
        return Round(left, PAUSE_S)

    def left_behind(self) -> list[str]:
        clauses = [str(failure) for failure in self._runtime.spaces.holders.left_behind(joins=self.context.joins)]
        if unsent := self._unsent():
            clauses.append(
                f"it has no disk and has not met a member: its writes to {', '.join(map(repr, unsent))} are lost. "
                "Check that a member can be reached, or give it a data directory"
            )
        return clauses
