"""Transfers a diskless node's shares of bounded counters (escrow) to another member when the node stops.

A bounded counter stays at or above zero because each writer may subtract only its own share, its rights. They belong
to an actor, the name of a writer's log. The log of a node without a disk ends with its process, so no node could
spend its rights afterwards. A successor is a present member that may write to the space, and so can take them.
"""

import asyncio
import contextlib

from gossamer.crdt import CrdtError
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.messaging.content.received import Message
from gossamer.mesh.state.replica.replica import Replica
from gossamer.mesh.state.spaces import Spaces
from gossamer.transport.identity import NodeId

# The request names a stream. The answer is the member's actor there, None if it has none yet, or "" to decline.
ACTOR = "mesh/actor"
ASK_S = 2.0  # the time that one successor gets to answer before the next is asked; a guess
AGAIN_S = 0.05  # the pause before a successor that lacks the space is asked again


class Escrow:
    """Transfers this node's rights, and answers the members that want to transfer theirs."""

    def __init__(self, context: Context, spaces: Spaces) -> None:
        self._context = context
        self._spaces = spaces
        self._is_ending = False  # rights that arrived now would be lost too, so it declines them
        context.serve(ACTOR, self._on_actor)

    async def _on_actor(self, message: Message[object]) -> str | None:
        stream = message.body
        if self._is_ending or not isinstance(stream, str):
            return ""
        return await self._spaces.lasting_actor(stream, message.sender)

    def at_risk(self) -> list[Replica]:
        """The spaces in which rights would end with this node."""
        if self._context.peers[self._context.id].has_disk:
            return []
        return [replica for replica in self._spaces.of_program() if replica.doc.held_counters()]

    async def hand_over(self, deadline: float) -> None:
        self._is_ending = not self._context.peers[self._context.id].has_disk
        for replica in self.at_risk():
            successors = self._spaces.writers.successors(replica)
            for successor in successors:
                with contextlib.suppress(MeshError, CrdtError):  # the next one is tried
                    await self._transfer(replica, successor, deadline)
                if not replica.doc.held_counters():
                    break
            if successors and replica.doc.held_counters():
                self._context.left_behind.append(
                    f"no member took its rights in the bounded counters of the space {replica.title!r}: it has no "
                    "disk, so they are lost. Call transfer() before the stop, or give it a data directory"
                )

    async def _transfer(self, replica: Replica, successor: NodeId, deadline: float) -> None:
        actor = await self._ask(successor, replica.name, min(deadline, self._context.clock() + ASK_S))
        if actor is not None:
            with replica.writer.resumed():
                for counter in replica.doc.held_counters():
                    counter.transfer(counter.rights, actor)

    async def _ask(self, successor: NodeId, stream: str, deadline: float) -> str | None:
        """Return the actor of ``successor``. The request can overtake a new space's first frame, so it is repeated."""
        while (timeout := deadline - self._context.clock()) > 0:
            actor = await self._context.request(successor, ACTOR, stream, timeout=timeout)
            if isinstance(actor, str):
                return actor or None
            await asyncio.sleep(AGAIN_S)
        return None
