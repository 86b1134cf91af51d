"""The read quorum of ``space.ready(disks=N)``: waits until this node has all that N machines store of a space.

What the neighbours announce is not enough. They may have no disk, and be fetching the space themselves.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import TypeAlias

import msgspec

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.messages import ORIGIN
from gossamer.mesh.core.extension import Context, Peer
from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.messaging.content.received import Message
from gossamer.transport.identity import NodeId

HEADS = "mesh/heads"
ASK_S = 3.0  # the timeout of one request, after which other members are asked first
RETRY_S = 0.05

Heads: TypeAlias = list[tuple[str, ORIGIN, int]]  # of each log: its stream, its origin, and its last sequence number


class DiskReads:
    """Asks other members for the heads of their logs, and answers their requests."""

    def __init__(self, context: Context, runtime: Runtime) -> None:
        self._context = context
        self._spaces = runtime.spaces
        context.serve(HEADS, self._on_heads)

    async def _on_heads(self, request: Message[str]) -> Heads:
        # A member that has just started may be about to fetch what the asker waits for.
        await self._context.catch_up(request.body)
        return self._spaces.positions.heads_for(request.sender, request.body)

    async def wait(self, name: str, disks: int, check_open: Callable[[], object]) -> None:
        """Wait until this node has all that members with a disk on ``disks`` machines hold of the space ``name``.

        This node counts as one if it has a disk. The wait has no time limit, but ends if ``check_open`` raises.
        """
        answers: dict[NodeId, Heads] = {}
        failures = Counter[NodeId]()  # so that members which have all failed are asked in turn

        def candidates() -> list[Peer] | None:
            """Return the members that are worth asking now, or None once enough has arrived."""
            check_open()
            members = self._members_with_disk(name)
            fetched = {member.machine for member in members if self._has_fetched(member, answers)}
            if len(fetched) >= disks:
                return None
            covered = fetched | {member.machine for member in members if member.id in answers}
            return [member for member in members if member.machine not in covered and len(covered) < disks]

        while (unasked := candidates()) is not None:
            if not unasked:
                await self._context.progress.wait_until(lambda: candidates() != [])
                continue
            member = min(unasked, key=lambda peer: (failures[peer.id], not self._context.is_linked(peer.id)))
            try:
                answer = await self._context.request(member.id, HEADS, name, timeout=ASK_S)
                answers[member.id] = msgspec.convert(answer, Heads)
            except MeshError, msgspec.ValidationError:
                failures[member.id] += 1
                await asyncio.sleep(RETRY_S)

    def _members_with_disk(self, name: str) -> list[Peer]:
        may_hold = self._spaces.holders.audience.allows
        peers = self._context.peers.values()
        return [peer for peer in peers if peer.is_present and peer.has_disk and may_hold(peer.id, name)]

    def _has_fetched(self, member: Peer, answers: dict[NodeId, Heads]) -> bool:
        if member.id == self._context.id:
            return True
        return member.id in answers and self._spaces.positions.has_heads(answers[member.id])
