"""Switches a mesh between Raft voters and etcd without a command, once all members restarted with the new store."""

import asyncio
import math
from collections.abc import Iterable

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.consensus.base.names import CHOICES, USED_STORE
from gossamer.mesh.extensions.consensus.base.rights import VOTE
from gossamer.transport.identity import NodeId

UNKNOWN = ""  # in place of a store: the member has not answered, or has not reached its etcd
ASK_S = 2.0
ASK_AGAIN_S = 0.25
ASKED_MAX = 64  # members at a time


def moving(present: str, target: str) -> Danger:
    losses = [
        f"the mesh uses {present}, and will use only {target}. No keys or locks are copied",
        "fencing tokens can decrease, and old and new lock holders can overlap: stop the holders first",
    ]
    return Danger("consensus.moved", {"to": target}, losses)


class Agreement:
    """Asks each member which consensus store it is configured with or has used. A member without one returns None."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._answers: dict[NodeId, str | None] = {}
        self._asked_at = -math.inf

    async def ask(self, members: Iterable[NodeId], timeout: float) -> dict[NodeId, str | None]:
        """A member that was given an etcd checks the id there before it answers."""
        context = self._context
        slots = asyncio.Semaphore(ASKED_MAX)

        async def ask_one(member: NodeId) -> str | None:
            if not context.is_present(member):
                return UNKNOWN
            try:
                async with asyncio.timeout(min(timeout, ASK_S)), slots:
                    answer = await context.request(member, USED_STORE, timeout=ASK_S)
            except MeshError, TimeoutError:
                return UNKNOWN
            return None if answer is None else str(answer)

        others = sorted(set(members) - {context.id})
        return dict(zip(others, await asyncio.gather(*map(ask_one, others)), strict=True))

    async def allows(self, store: str, timeout: float) -> bool:
        """Whether this node may move the mesh to ``store``. A counted member that is silent may hold a lock."""
        context = self._context
        deadline = context.clock() + timeout
        while context.rights.allows(context.id, VOTE):
            if not self.opponents(store) or context.clock() >= self._asked_at + ASK_AGAIN_S:
                # A member that disagrees counts while it restarts, or a node with a wrong URL could take over.
                returning = filter(context.may_return, self.opponents(store))
                present = filter(context.is_present, context.peers)
                members = [*present, *context.members.voters(), *returning]
                self._answers = await self.ask(members, max(ASK_AGAIN_S, deadline - context.clock()))
                self._asked_at = context.clock()
            opponents = self.opponents(store)
            if not opponents and not context.joining.awaits("writes", CHOICES):
                return True
            is_refused = any(self._answers[member] != UNKNOWN for member in opponents)
            if is_refused or context.clock() + ASK_AGAIN_S >= deadline:
                break
            await asyncio.sleep(ASK_AGAIN_S)
        return False

    def opponents(self, store: str) -> list[NodeId]:
        """Return the members whose last response keeps the mesh from moving to this store."""
        return [member for member, answer in self._answers.items() if answer not in (None, store)]

    def describe(self, store: str) -> str:
        """Return a sentence for an error that names those members, or "" if there are none."""
        names = ", ".join(map(self._context.members.name_of, self.opponents(store)))
        return names and f"These members use another store, or do not answer: {names}. "
