"""Replica placement: chooses the members that store a blob (its keepers) among those that are online.

Rendezvous hashing places the copies, so repair and hand-over need no agreement.
"""

from collections.abc import Callable, Iterable

from gossamer.mesh.base import placement
from gossamer.mesh.base.callbacks import Callbacks
from gossamer.mesh.core.extension import Context, Peer
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable
from gossamer.transport.identity import NodeId

REMEMBERED_MAX = 10_000  # blobs whose keepers are cached, until a member joins or leaves
UNSETTLED_S = 30.0  # how long copies may take to reach their keepers after members rejoined (guess)


class Placement:
    """The members as one node sees them. ``on_change`` is called when they may have changed."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.on_change = Callbacks[Callable[[], object]]()
        self._is_current = False
        self._online: dict[NodeId, Peer] = {}
        self._pool: dict[NodeId, Peer] = {}
        self._machines: dict[NodeId, str] = {}
        self._joined_at: dict[NodeId, float] = {}  # when each new or restarted member came online
        self._keepers: dict[tuple[str, int], list[NodeId]] = {}
        self.end = context.on_members(self._changed)

    def _changed(self) -> None:
        self._is_current = False
        self.on_change()

    def _refresh(self) -> None:
        if self._is_current:
            return
        present = [
            each for each in self._context.peers.values() if each.is_present and self._context.rights.may_write(each.id)
        ]
        online = {each.id: each for each in present}
        now = self._context.clock()
        self._joined_at = {id: at for id, at in self._joined_at.items() if id in online}
        for id, each in online.items():
            if id not in self._online or self._online[id].incarnation != each.incarnation:
                self._joined_at[id] = now
        able = placement.eligible(peer for peer in present if self._context.rights.may_keep(peer.id))
        self._pool = {peer.id: peer for peer in placement.staying(able) or able}
        self._machines = self._context.members.shared_machines()
        self._online = online
        self._keepers = {}
        self._is_current = True

    # -- members -----------------------------------------------------------------------------------------------------

    @property
    def online(self) -> list[NodeId]:
        """The members that may hold copies, this node included. A suspect counts until it is known to be down."""
        self._refresh()
        return [*self._online]

    @property
    def pool(self) -> dict[NodeId, Peer]:
        """The members whose copies count: the eligible ones, without those that are stopping unless all are."""
        self._refresh()
        return self._pool

    @property
    def away(self) -> list[NodeId]:
        """Offline members that may return with data that no online member has.

        Some may be known only from this node's disk.

        A member that left gracefully has handed its copies over, but not to members without a disk.
        """
        context = self._context
        # An online member that may not store blobs has received none from those that left.
        peers = [peer for peer in context.peers.values() if peer.state != "alive" or context.rights.may_keep(peer.id)]
        away = [peer.id for peer in placement.away(peers)] + context.members.unheard_keepers()
        away = [*dict.fromkeys(away + context.members.missed_keepers())]
        return [
            member for member in away if context.rights.may_write(member) and not context.members.is_retired(member)
        ]

    def has_disk(self, member: NodeId) -> bool:
        """Whether ``member``, online or not, has a disk on which the others rely."""
        peer = self._context.peers.get(member)
        return peer is None or peer.is_keeper  # unheard members are away only if they have one

    def require_members(self, id: str) -> None:
        """Raise ``KeepersUnreachable`` if this node has no disk, is configured to join others, and has met none."""
        context = self._context
        if context.joins and len(context.root.peers) == 1 and not context.peers[context.id].has_disk:
            raise KeepersUnreachable(id, [], "this node has no data directory, and reaches no other member")

    @property
    def is_leaving(self) -> bool:
        """Whether this node stops, and other members take its copies."""
        self._refresh()
        me = self._context.id
        return self._context.peers[me].status == "stopping" and me not in self._pool

    def accepts(self, member: NodeId) -> bool:
        """Whether ``member`` gets new copies. One with a full disk does only if all disks are full."""
        pool = self.pool
        return member in pool and (pool[member].status != "full" or all(it.status == "full" for it in pool.values()))

    # -- blobs -------------------------------------------------------------------------------------------------------

    def order(self, id: str) -> list[NodeId]:
        """The pool, by its rank for ``id``, with different machines first."""
        return self._order(id, self.pool)

    def _order(self, id: str, members: Iterable[NodeId]) -> list[NodeId]:
        return placement.spread(placement.rank(id, members), self._machines)

    def outranks(self, member: NodeId, id: str) -> bool:
        """Whether this node may rely on the copy of ``member``. Unlike ``order``, no third member changes that."""
        me = self._context.id
        return me not in self.pool or placement.score(id, member) > placement.score(id, me)

    def keepers(self, id: str, copies: int) -> list[NodeId]:
        """Return the members that receive new copies of ``id``, by rank."""
        self._refresh()
        found = self._keepers.get((id, copies))
        if found is None:
            if len(self._keepers) >= REMEMBERED_MAX:
                self._keepers = {}
            found = self._keepers[id, copies] = [*filter(self.accepts, self.order(id))][:copies]
        return found

    def holders(self, id: str, copies: int) -> list[NodeId]:
        """Return its keepers, and others that may have a better copy: each side of a partition had its own keepers."""
        keepers = self.keepers(id, copies)
        if not self._joined_at or len(keepers) == len(self._online):
            return keepers
        since = self._context.clock() - UNSETTLED_S
        self._joined_at = {node: at for node, at in self._joined_at.items() if at > since}
        old = [peer for peer in self._online.values() if peer.id not in self._joined_at]
        new = [peer for peer in self._online.values() if peer.id in self._joined_at]
        others: list[NodeId] = []
        for side in (old, new):
            others += self._order(id, [peer.id for peer in placement.eligible(side)])[:copies]
        return [*dict.fromkeys(keepers + others)]
