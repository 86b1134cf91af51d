"""The control requests with which a client learns whether writes have left its member."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any

from msgspec import Meta

from gossamer.mesh.control.requests.state_requests import Level, SpaceQuery
from gossamer.mesh.control.requests.table_requests import Count, has_space, opened
from gossamer.mesh.trust.policy import Need, space_need
from gossamer.transport.base import SECOND

if TYPE_CHECKING:
    from gossamer.mesh.core.node import CoreNode


@dataclass(frozen=True)
class SyncStatus:
    """What a client's node knows about the replication of one space.

    ``peers``: the names of the members to which it is connected, in order. ``pending``: no other member is known to
    have its latest write. ``rejected``: how many of its writes could not be merged; see ``Space.rejected_writes``.
    """

    peers: tuple[str, ...]
    pending: bool
    rejected: int


class SyncRequest(SpaceQuery, frozen=True, kw_only=True):
    """The base class. ``after`` names the client's latest write, which may have gone to an earlier member."""

    after: tuple[str, int] | None = None


class GetSyncStatus(SyncRequest, frozen=True, tag="sync-status"):
    """The fields of a ``SyncStatus``. It neither opens the space nor waits for it."""

    async def answer(self, node: CoreNode) -> Any:
        peers = sorted(it.name for it in node.members() if it.id != node.id and it.rtt_ms is not None)
        space = node._held(self.space)
        if space is None:  # a partial space leaves a member only once its keepers have all writes
            return [peers, self.after is not None and not node._has_space(self.space), 0]
        is_pending = node._running("a read").spaces.opened.pending.exist(space._replica)
        if self.after is not None:
            actor, seq = self.after
            is_pending = is_pending or space._doc._count(actor) < seq
        return [peers, is_pending, len(space.rejected_writes())]


class Confirm(SyncRequest, frozen=True, tag="sync-confirm"):
    """Wait as ``Space.confirm`` does."""

    level: Level
    timeout_s: Annotated[float, Meta(ge=0)] | None
    disks: Count = 0

    async def need(self, node: CoreNode) -> Need:
        return space_need(self.space, "write")  # it takes the one report of undone writes

    async def answer(self, node: CoreNode) -> None:
        if self.after is None and not await has_space(node, self.space):
            return
        async with opened(node, self.space, self.after) as space:
            env = space._replica.services.env
            began_ns = env.mono()
            await space.confirm(self.level, self.timeout_s, disks=self.disks)
            if self.after is not None:
                spent_s = (env.mono() - began_ns) / SECOND
                left_s = None if self.timeout_s is None else self.timeout_s - spent_s
                spaces = node._running("a read").spaces.opened
                await spaces.confirm_received(space._replica, self.after[0], self.level, left_s, self.disks)
