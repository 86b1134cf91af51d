"""Tracks which members this node has met (been online with) since its start, so that a revocation loses no writes.

``confirm`` does not wait for a member that has left, has not joined yet, or has no disk and is past its lease. So a
node may lack any write from before its start. Once it has met a member, it has fetched what that one had, and counts
for later writes.
"""

from collections.abc import Iterable
from math import inf

from gossamer.mesh.core.extension import Context
from gossamer.mesh.protocol.facts import LinkOpened
from gossamer.mesh.trust.privacy import may_read
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.identity import NodeId

PUBLIC = ""  # stands for all namespaces that are not private


def is_inside(trust: Trust, key: NodeId, namespace: str) -> bool:
    return trust.is_member(key) if namespace == PUBLIC else may_read(trust, key, namespace)


class Meetings:
    """The members met, by namespace. A private one requires a direct link, since outsiders pass on none of its data."""

    def __init__(self, context: Context, trust: Trust) -> None:
        self._context = context
        self._trust = trust
        self._ends: dict[str, dict[NodeId, float]] = {}  # by namespace and member: when their last meeting ended
        context.on_members(self._look)
        context.observe(lambda event: self._look() if trust.private and isinstance(event, LinkOpened) else None)

    def among(self, members: Iterable[NodeId], asker: NodeId) -> dict[str, list[NodeId]]:
        """For each namespace that ``asker`` may read, return the ``members`` that this node has met recently.

        A meeting counts until this node's lease (``lease_s``, or less without a disk) has passed since its end.
        """
        self._look()
        members = set(members)
        return {
            namespace: sorted(members & ends.keys())
            for namespace, ends in self._ends.items()
            if is_inside(self._trust, asker, namespace)
        }

    def _look(self) -> None:
        context = self._context
        trust = self._trust
        now = context.clock()
        config = context.config.state
        has_disk = context.peers[context.id].has_disk
        lease_s = config.lease_s if has_disk else min(config.lease_s, config.diskless_lease_s)
        alive = [id for id, each in context.peers.items() if each.state == "alive"]
        before = self._ends
        self._ends = {}
        for namespace in (PUBLIC, *sorted(each for each in trust.private if may_read(trust, context.id, each))):
            ends = {id: min(end, now) for id, end in before.get(namespace, {}).items() if now - end < lease_s}
            inside = (
                id for id in alive if (id == context.id or context.is_linked(id)) and may_read(trust, id, namespace)
            )
            self._ends[namespace] = ends | dict.fromkeys(alive if namespace == PUBLIC else inside, inf)
