"""The part that partial spaces and direct topics take in the start and the stop of a node."""

from __future__ import annotations

from mesh.core.disk_reads import DiskReads
from mesh.core.escrow import Escrow
from mesh.core.extension import Context, Extension
from mesh.core.hand_over import Round, hand_over
from mesh.core.runtime import Runtime

PAUSE_S = 0.01  # between counts of the spaces that are left


class HoldersExtension(Extension):
    """Hands both over at a stop, while the other extensions hand over what they hold."""

    def open(self, context: Context) -> None:
        super().open(context)
        self._escrow = Escrow(context, self._runtime.spaces)
        self._runtime.spaces.opened.read_disks_with(DiskReads(context, self._runtime).wait)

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
        """It also answers for ordinary spaces and messages, which the neighbours fetch. Writes that are on its disk do
        not delay a node that knows of no mesh."""
        context, runtime, holders = self.context, self._runtime, self._runtime.spaces.holders
        written = holders.written() if context.joins or context.members.voters() else holders.only_here()
        has_sent = runtime.topics.published or runtime.topics.publish_fill()[0] or runtime.delivery.outbox.fill()[0]
        return bool(holders.holdings or written or has_sent)

    def _unsent(self) -> list[str]:
        """The spaces with writes that end with this node, since it is meant for a mesh and has met no member."""
        is_cut_off = (
            self.context.node._expects_members
            and self.context.joining.met_at is None
            and not self.context.search.knows_member()
        )
        return [each.title for each in self._runtime.spaces.holders.only_here()] if is_cut_off else []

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
        """Count the spaces that are left. Each sends itself to its keepers."""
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
