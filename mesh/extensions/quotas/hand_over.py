"""Moves the rights of a node that stops to a member that stays.

The stopping node sends ``INHERIT``. The heir fetches the rights with ``RELEASE``, and answers when they are on its
disk. So the heir knows that rights are in flight. If it begins to stop meanwhile, it waits and passes them on.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from mesh.base import placement
from mesh.base.errors import MeshError
from mesh.core.extension import Context
from mesh.core.hand_over import Round, fate, hand_over
from mesh.extensions.quotas.names import INHERIT, RELEASE, SPACE
from mesh.state.space import Space
from mesh.transport.identity import NodeId

if TYPE_CHECKING:
    from mesh.extensions.quotas.quota import Quota

HAND_OVER_S = 5.0  # in all. Docker allows a stop 10 s
HEIR_S = 2.0  # for one member to take the rights: three commits and two round trips
HOLDS_S = 2.0  # guess: for running ``hold()`` blocks to end
POLL_S = 0.01


async def until(condition: Callable[[], object]) -> None:
    """Return when ``condition()`` is true; the caller limits the time. A space has no event for its clock."""
    while not condition():  # noqa: ASYNC110
        await asyncio.sleep(POLL_S)


def covers(space: Space, clock: Mapping[str, int]) -> bool:
    """Whether this node has all writes up to ``clock``."""
    own = space.clock
    return all(own.get(actor, 0) >= seq for actor, seq in clock.items())


class HandOver:
    """Both ends of a hand-over, on one node. ``quotas`` lists all quotas of the mesh."""

    def __init__(self, context: Context, quotas: Callable[[], list[Quota]]) -> None:
        self._context, self._quotas = context, quotas
        self._space = context.space(SPACE)
        self._incoming = 0
        self._failed: set[NodeId] = set()  # heirs that did not take the rights
        self._holds_end = 0.0
        self.has_begun = False

    @contextmanager
    def expecting_rights(self) -> Iterator[None]:
        """Rights may arrive during this block, so a hand-over waits for its end."""
        self._incoming += 1
        try:
            yield
        finally:
            self._incoming -= 1

    async def run(self, deadline: float) -> None:
        """Hand over all rights but those of ``hold()`` blocks that do not end in time."""
        self.has_begun = True
        self._context.members.announce("stopping")
        self._settled()
        now = self._context.clock()
        self._holds_end = now + HOLDS_S
        await hand_over(self._context, self, min(deadline, now + HAND_OVER_S))

    async def move(self) -> Round:
        """Offer the rights to one heir, or wait for those that are about to become movable."""
        heirs = [heir for heir in self._successors() if heir not in self._failed]
        if not heirs:
            return Round(0)
        quotas = self._settled()
        if movable := [quota for quota in quotas if quota.movable]:
            if not await self._offer(heirs[0]):
                self._failed.add(heirs[0])
            return Round(len(movable))
        awaited = self._incoming + sum(quota.reclaimer.is_running for quota in quotas)
        if self._context.clock() < self._holds_end:
            awaited += sum(quota.ledger.counter.rights > 0 for quota in quotas)
        return Round(awaited, POLL_S)

    def left_behind(self) -> list[str]:
        context = self._context
        if context.peers[context.id].has_disk:
            is_missed = bool(self._successors())
            outcome = fate(context)
        else:
            # The rights that remain end with this node. That is no loss if the whole mesh ends with it.
            others = [peer for peer in context.peers.values() if peer.id != context.id]
            lasting = [peer for peer in others if peer.has_disk or (peer.state != "left" and peer.status != "stopping")]
            is_missed = bool(lasting) if others else context.joins
            outcome = "they are lost, since it has no disk. Give it a data directory"
        if not is_missed:
            return []
        return [
            f"no member has taken its {units} units of the quota {quota.key!r}: {outcome}"
            for quota in self._quotas()
            if (units := quota.ledger.counter.rights)
        ]

    def _settled(self) -> list[Quota]:
        quotas = self._quotas()
        for each in quotas:
            each.settle()
        return quotas

    def _successors(self) -> list[NodeId]:
        peers = self._context.peers
        return [peer.id for peer in placement.successors(peers[self._context.id], peers.values())]

    async def _offer(self, heir: NodeId) -> bool:
        """Whether ``heir`` took the rights."""
        with suppress(MeshError):
            return bool(await self._context.request(heir, INHERIT, None, timeout=HEIR_S))
        return False

    async def release(self, heir: str) -> dict[str, int]:
        """Transfer what is movable to the actor ``heir``. Returns the clock that includes the transfers."""
        for each in self._settled():
            each.release(heir)
        actor = self._space.actor
        clock = {actor: self._space.clock.get(actor, 0)}
        await self._space.flush()
        return clock

    async def inherit(self, sender: NodeId) -> None:
        """Fetch the rights of ``sender``. Raises ``MeshError`` and ``TimeoutError``."""
        self._settled()  # a quota that is first opened after they arrived would count them as used before the start
        with self.expecting_rights():
            async with asyncio.timeout(HEIR_S):
                # A node that cannot write could not pass the rights on. Only a real write shows a full disk.
                await self._context.store(SPACE).put("inherited_ms", self._context.now_ms())
                clock = await self._context.request(sender, RELEASE, self._space.actor, timeout=HEIR_S)
                if not clock:
                    raise TimeoutError
                await until(lambda: covers(self._space, clock))
                self._settled()
                await self._context.store(SPACE).update({})  # an empty commit: what arrived is on disk after it
