"""``context.members``: the view of the membership for extensions, including offline members that may hold data.

The member table has only those that this node has heard of since it started. After a power cut that is too few to
conclude that some data does not exist, so the methods here also use the members that the node remembers on its disk.

A keeper stores tasks, blobs or partial spaces for the mesh. A member counts for ``space.confirm`` until it leaves,
is retired, or has no disk and has been down for a minute (``mesh/state/members/quorum.py``). The ``voters`` here are
the members that count, and have nothing to do with the voters of Raft.
"""

from collections.abc import Container, Mapping
from dataclasses import dataclass
from functools import cached_property

from gossamer.mesh.base.member_state import MemberState
from gossamer.mesh.core.context_rights import ContextRights
from gossamer.mesh.core.member_methods import member_of
from gossamer.mesh.core.membership import Member
from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.protocol.effects import Announce
from gossamer.mesh.protocol.record import Keeping, Status
from gossamer.mesh.state.members.majority import shortfall
from gossamer.transport.base import SECOND
from gossamer.transport.identity import NodeId


@dataclass(frozen=True, slots=True)
class Peer:
    """A member, this node included, with what decides whether it can keep data.

    ``cause``: why it is down, as in ``MemberDown``. ``since``: when it got its state, by ``Context.clock``.
    ``version``: of the protocol. ``has_ended``: it left gracefully, or the members agree that its links were closed,
    and its host refuses a new one. A member that is only silent may still run. ``machine``: as in ``Member``.
    ``keeping``: "no" once its ``keeper=False`` has taken effect, and "ending" while it hands its copies over.
    """

    id: NodeId
    name: str
    state: MemberState
    cause: str
    since: float
    incarnation: int
    has_disk: bool
    version: int
    status: Status
    has_ended: bool
    machine: str = ""
    keeping: Keeping = "yes"
    allows_exec: bool = False

    @property
    def is_present(self) -> bool:
        """Whether it is alive, or only suspected."""
        return self.state in ("alive", "suspect")

    @property
    def is_keeper(self) -> bool:
        """Whether the others rely on its disk for tasks and blobs."""
        return self.has_disk and self.keeping != "no"


class ContextMembers:
    """The members of the whole mesh. A private namespace has a subclass that shows only its own."""

    def __init__(self, runtime: Runtime, rights: ContextRights) -> None:
        self._runtime = runtime
        self._rights = rights
        self._id = runtime.identity.id
        self._table = runtime.stack.swim.table
        self._quorum = runtime.spaces.quorum
        self._last_peers: dict[NodeId, Peer] = {}  # only the members that have changed since are created again
        self._last_refusing: set[NodeId] = set()

    # -- members of this run -----------------------------------------------------------------------------------------

    @cached_property
    def peers(self) -> Mapping[NodeId, Peer]:
        """All members in the member table, ordered by name. It is the same object until ``invalidate``."""
        table = self._table
        refusing = self._runtime.links.refusing
        peers = {**self._last_peers}
        is_sorted = len(peers) == len(table)
        for id in table.changed | (refusing ^ self._last_refusing):
            member = table.get(id)
            if member is None:
                continue
            record = member.record
            state = member.state.word
            is_sorted = is_sorted and id in peers and peers[id].name == record.name
            peers[id] = Peer(
                id=id,
                name=record.name,
                state=state,
                cause=member.cause,
                since=member.since / SECOND,
                incarnation=record.incarnation,
                has_disk=record.durable,
                version=record.version,
                status=record.status,
                has_ended=state == "left" or (state == "down" and member.cause == "closed" and id in refusing),
                machine=record.machine,
                keeping=record.keeping,
                allows_exec=record.allows_exec,
            )
        table.changed.clear()
        if not is_sorted:
            peers = {member.record.node: peers[member.record.node] for member in table.by_name()}
        self._last_peers = peers
        self._last_refusing = {*refusing}
        return peers

    def invalidate(self) -> None:
        """Compute ``peers`` again at its next use."""
        vars(self).pop("peers", None)

    def get(self, id: NodeId) -> Member | None:
        """Return a member as ``node.members()`` shows it."""
        member = self._table.get(id)
        return None if member is None else member_of(self._runtime.stack.swim.view(member))

    def has_crashed(self, peer: Peer) -> bool:
        """Whether ``peer`` is down, and its host has closed a link and refuses a new one.

        This is for people. Unlike ``has_ended``, it does not need the word of all neighbours, which one frozen
        neighbour withholds: the cause is then "timeout" for good.
        """
        links = self._runtime.links
        return peer.state == "down" and (peer.has_ended or (peer.id in links.closed and peer.id in links.refusing))

    def name_of(self, member: NodeId) -> str:
        """Return the name of ``member``, also if this node knows it only from its disk, or else its short id."""
        peer = self.peers.get(member)
        return self._quorum.remembered_name(member) if peer is None else peer.name

    def release_of(self, id: NodeId) -> str | None:
        """Return the release that a member runs, such as "0.9", or None if it is unknown."""
        member = self._table.get(id)
        return None if member is None else member.record.release

    def shared_machines(self) -> dict[NodeId, str]:
        """See ``MemberTable.shared_machines``."""
        return self._table.shared_machines()

    @property
    def has_audience(self) -> bool:
        """Whether a published message could reach a reader: another member is present, or this node subscribes."""
        others = (peer for peer in self.peers.values() if peer.id != self._id)
        return self._runtime.topics.has_readers or any(peer.is_present for peer in others)

    def announce(self, status: Status) -> None:
        """Show ``status`` to all members, in ``Peer.status``. The status "stopping" is final."""
        if status == "stopping":
            self._quorum.on_stopping()
        if self.peers[self._id].status != "stopping":
            self._runtime.feed(Announce(status))

    # -- members over all runs ---------------------------------------------------------------------------------------

    def is_retired(self, member: NodeId) -> bool:
        """Whether ``member`` was retired or revoked, and has not returned."""
        was_removed = self._runtime.spaces.is_retired(member) or self._rights.is_revoked(member)
        return was_removed and not self._runtime.stack.is_present(member)

    def older(self) -> list[NodeId]:
        """Return the members that run an earlier release, or did when they went offline. New forms must wait for them.

        An offline member with a disk is listed until it returns upgraded, or is retired. ``Context.on_members`` reports
        the end of each. A node that is still joining may not know all members, so call ``Context.catch_up`` first.
        """
        return self._quorum.older()

    def voters(self) -> list[NodeId]:
        """Return the other members that count for ``space.confirm``."""
        return self._quorum.counted()

    def votes(self, member: NodeId) -> bool:
        """Whether ``member`` is counted in majorities. It is, unless its ``keeper=False`` has taken effect."""
        return self._quorum.votes(member)

    def is_majority(self, members: Container[NodeId]) -> bool:
        """Whether these are a majority of the ``voters`` and this node, as for ``space.confirm``."""
        return not shortfall([self._id, *self.voters()], members, self.votes)

    def unheard(self) -> list[NodeId]:
        """Return the ``voters`` with a disk of which this node has not heard since it started."""
        return self._quorum.unheard()

    def unheard_keepers(self) -> list[NodeId]:
        """Return the ``unheard`` members that may have tasks and blobs."""
        return [*filter(self.votes, self.unheard())]

    def missed_keepers(self) -> list[NodeId]:
        """On a node with a disk and ``keeper=False``, return all keepers that it has known, unless one is present.

        They have handed nothing over to this node, so their data still exists although they are absent.
        """
        me = self.peers[self._id]
        if not me.has_disk or me.is_keeper or any(peer.is_present and peer.is_keeper for peer in self.peers.values()):
            return []
        known = dict.fromkeys([*self.absences(), *self.former_disks()])
        return [member for member in known if self.votes(member) and self._rights.may_keep(member)]

    def last_ended_run(self, member: NodeId) -> int:
        """Return an incarnation up to which ``member`` certainly no longer runs, or 0."""
        if (peer := self.peers.get(member)) is not None:
            return peer.incarnation if peer.has_ended else 0
        record = self._table.departures.get(member)
        return 0 if record is None else record.incarnation

    def former_disks(self) -> dict[NodeId, str]:
        """Return the names of the members with a disk that no longer count, and are not retired."""
        return self._quorum.former.names()

    def absent_disks(self) -> dict[NodeId, str]:
        """Return the names of all known members with a disk that are neither online nor retired."""
        # A large mesh updates the quorum with a delay, so the member table is read too.
        listed = [peer.id for peer in self.peers.values() if peer.has_disk]
        known = [*self.former_disks(), *self.absences(), *self._quorum.stopped_disks(), *listed]
        return {id: self.name_of(id) for id in known if not self._table.is_present(id) and not self.is_retired(id)}

    def keepers(self) -> list[NodeId]:
        """Return all known members with a disk and without ``keeper=False``, online or not, unless they are retired."""
        peers = self.peers
        former = self._quorum.former
        listed = [peer.id for peer in peers.values() if peer.has_disk and peer.keeping == "yes"]
        unlisted = [id for id in self.absent_disks() if id not in peers and self.votes(id) and former.may_keep(id)]
        return [id for id in listed if not self.is_retired(id)] + unlisted

    def state_age_s(self, member: NodeId) -> float | None:
        """See ``Quorum.state_age_s``."""
        return self._quorum.state_age_s(member)

    def absences(self) -> dict[NodeId, float]:
        """Return the seconds of absence of each member with a disk that is down, or stopped together with this node."""
        return self._quorum.absences()
