"""Replica placement for task records: which members keep a record, which one coordinates, and which are awaited.

This is one node's view, and other nodes may have another. So it only proposes keepers: the log of a record names them.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable
from math import inf
from typing import NamedTuple

from gossamer.mesh.base import placement
from gossamer.mesh.core.extension import Context, Peer
from gossamer.mesh.extensions.records.log import is_majority, is_majority_of
from gossamer.mesh.extensions.records.wire import Config
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import resolve_if_pending

COPIES = 3
MINORITY_S = 30.0  # a minority continues after the other keepers were silent for this long
REPLACE_S = 60.0  # a keeper that is silent, or cannot write, is replaced after this long
RESTART_S = 5.0  # one whose process ended after this long, if another member can take its place
GROUPS_MAX = 4096  # sets of keepers whose state is cached
NAMES_MAX = 8  # in an error
AWAITED_REMEDY = (
    "Start them, or run `gossamer retire NAME` for one that is lost or has got a new disk. Give a member that is often "
    "offline `--no-keeper`, so that nothing waits for it"
)


class _Group(NamedTuple):
    """The state of one set of keepers."""

    coordinator: bytes | None
    are_all_able: bool
    incarnations: tuple[int, ...]  # 0 for one that is absent


class Members:
    """The members as this node sees them. Members are plain bytes here, as in a record.

    ``runs_tasks`` returns whether a member has an agent with a task function.
    """

    def __init__(self, context: Context, runs_tasks: Callable[[NodeId], bool]) -> None:
        self._context = context
        self._runs_tasks = runs_tasks
        self.me = bytes(context.id)
        self._peers: object = None  # from which ``_usable`` was computed
        self._usable: list[NodeId] = []
        self._machines: dict[NodeId, str] = {}  # see ``Context.members.shared_machines``; computed with ``_usable``
        self._spread_max = 0  # the number of machines that the keepers of a record can be on
        self._full_since: dict[NodeId, float] = {}
        self._waiting: dict[asyncio.Future[None], None] = {}
        self._groups: dict[tuple[bytes, ...], _Group] = {}  # a cache, since many records have the same keepers
        self.close = context.on_members(self._on_members)

    def _on_members(self) -> None:
        self._groups.clear()
        # Rights may have changed although ``Context.peers`` is still the same object.
        self._peers = None
        for woken in self._waiting:
            resolve_if_pending(woken)

    async def changed(self, timeout: float | None, woken: asyncio.Future[None] | None = None) -> None:
        """Return when a member has changed, after ``timeout`` seconds, or when the future ``woken`` is done."""
        loop = asyncio.get_running_loop()
        woken = woken or loop.create_future()
        timer = None if timeout is None else loop.call_later(timeout, resolve_if_pending, woken)
        self._waiting[woken] = None
        try:
            await woken
        finally:
            if timer is not None:
                timer.cancel()
            del self._waiting[woken]

    def peer(self, member: bytes) -> Peer | None:
        """Return the member, unless this node has not heard of it since it started."""
        return self._context.peers.get(member)  # type: ignore[call-overload, no-any-return]

    def is_expected(self, member: bytes) -> bool:
        """Whether this node has just started, and may be about to hear of the member."""
        return self.peer(member) is None and self._context.joining.awaits("known members")

    def is_present(self, member: bytes) -> bool:
        """Whether the member is alive or only suspected, and so worth asking."""
        return self._context.is_present(member)  # type: ignore[arg-type]

    def is_retired(self, member: bytes) -> bool:
        return self._context.members.is_retired(member)  # type: ignore[arg-type]

    def is_able(self, member: bytes) -> bool:
        """Whether the member can vote: it is present, its disk works, and it has the right to write."""
        peer = self.peer(member)
        return (
            peer is not None and peer.is_present and peer.status != "full" and self._context.rights.may_write(peer.id)
        )

    def is_stopping(self, member: bytes) -> bool:
        peer = self.peer(member)
        return peer is not None and peer.is_present and peer.status == "stopping"

    def has_ended(self, member: bytes) -> bool:
        """Whether the member's process is known to have ended. One that is only silent may still run."""
        peer = self.peer(member)
        return peer is not None and peer.has_ended

    def has_disk(self, member: bytes) -> bool:
        """Whether the member is known to have a disk."""
        peer = self.peer(member)
        return peer is not None and peer.has_disk

    def is_keeper(self, member: bytes) -> bool:
        """Whether the member is known to have a disk on which the others rely: see ``Peer.is_keeper``."""
        peer = self.peer(member)
        return peer is not None and peer.is_keeper

    # -- texts for errors --------------------------------------------------------------------------------------------

    def name(self, member: bytes) -> str:
        """Return the member's name, or its short id if the name is unknown."""
        return self._context.members.name_of(NodeId(member))

    def names(self, members: Iterable[bytes]) -> str:
        return ", ".join(map(self.name, members))

    def why_not_voting(self, member: bytes) -> str:
        """Return the member's name, and why it does not vote."""
        peer = self.peer(member)
        if peer is not None and peer.is_present and peer.status:
            cause = "cannot write to its disk" if peer.status == "full" else "is stopping"
        elif peer is not None and peer.state == "left":
            cause = "has left"
        else:
            cause = "does not answer"
        return f"{self.name(member)} {cause}"

    def describe_awaited(self, members: Iterable[bytes]) -> str:
        """Return why a key waits for these members, and the remedies."""
        return f"the same key may be in use on {self.names(sorted(members)[:NAMES_MAX])}. {AWAITED_REMEDY}"

    def unreachable(self, id: str, members: Iterable[bytes]) -> KeepersUnreachable:
        """Return the error for a record that may be on these members."""
        nodes = [NodeId(member) for member in members]
        return KeepersUnreachable(id, nodes, f"it may be on {self.names(nodes[:NAMES_MAX])}")

    # -- where records may be ----------------------------------------------------------------------------------------

    def present(self) -> list[bytes]:
        """Return all members that are present, and can hold records."""
        return [bytes(peer.id) for peer in self._permitted_peers() if peer.is_present]

    def _permitted_peers(self) -> Collection[Peer]:
        """Return the members that have the right to write."""
        peers = self._context.peers.values()
        if self._context.rights.trust is None:
            return peers
        return [peer for peer in peers if self._context.rights.may_write(peer.id)]

    def away(self) -> list[bytes]:
        """Return the members that may come back with records that no present member has."""
        peers = self._permitted_peers()
        has_any_disk = any(peer.has_disk for peer in peers)
        silent = []
        for peer in placement.away(peers):
            # A member without a disk keeps records only if none has one, and loses them when its process ends.
            may_hold_records = peer.has_disk or not (has_any_disk or peer.has_ended)
            if may_hold_records and not self.is_retired(peer.id):
                silent.append(bytes(peer.id))
        unheard = [
            bytes(node) for node in self._context.members.unheard_keepers() if self._context.rights.may_write(node)
        ]
        return list(dict.fromkeys([*silent, *unheard, *map(bytes, self._context.members.missed_keepers())]))

    def last_disks(self) -> list[bytes]:
        """Return the members with a disk that have left or crashed, if only members without one are present.

        They still have the records, since nothing is handed over from a disk to memory. A member with
        ``keeper=False`` counts as one without a disk, and also returns those that are only silent: it knows no key.
        """
        if missed := self._context.members.missed_keepers():
            return list(map(bytes, missed))
        with_disk = [peer for peer in self._permitted_peers() if peer.is_keeper]
        if any(peer.is_present for peer in with_disk):
            return []
        ended = [peer.id for peer in with_disk if peer.state == "left" or _has_crashed(peer)]
        # The member table forgets them after a week, which must not make their keys pass for unused.
        if unlisted := self._context.members.former_disks().keys() - self._context.peers.keys():
            keepers = filter(self._context.rights.may_keep, self._context.members.keepers())
            ended += [member for member in keepers if member in unlisted]
        return [bytes(member) for member in ended if not self.is_retired(member)]

    def crashed_keepers(self, id: str) -> list[bytes]:
        """Return the members that would keep ``id`` if all of them have crashed, and otherwise none."""
        crashed = {peer.id for peer in self._permitted_peers() if peer.is_keeper and _has_crashed(peer)}
        if len(crashed) >= COPIES:
            # Members that no longer count, such as retired ones, would block their share of the ids for good.
            crashed.intersection_update(self._context.members.voters())
        if len(crashed) < COPIES:
            return []
        keepers = self._by_hash(id, [*self.usable, *crashed])[:COPIES]
        return keepers if crashed.issuperset(keepers) else []

    async def wait_for_remembered(self) -> bool:
        """After a start, wait for a limited time while at least half of the members are known only from the disk.

        Return whether it has waited.
        """
        context = self._context
        has_waited = False
        while True:
            left_s = context.joining.known_members_left_s()
            if left_s <= 0 or len(context.members.unheard_keepers()) < len(context.peers):
                return has_waited
            await self.changed(left_s + 0.001)
            has_waited = True

    # -- placement ---------------------------------------------------------------------------------------------------

    @property
    def usable(self) -> list[NodeId]:
        """The members that take new records. All of them are of the same ``placement.tier``."""
        peers = self._context.peers
        if peers is not self._peers:
            self._peers = peers
            now = self._context.clock()
            full = [peer.id for peer in peers.values() if peer.status == "full"]
            self._full_since = {node: self._full_since.get(node, now) for node in full}
            permitted = [peer for peer in peers.values() if self._context.rights.may_keep(peer.id)]
            candidates = placement.eligible(placement.staying(permitted))
            self._usable = [peer.id for peer in candidates if peer.status != "full" and peer.state == "alive"]
            self._machines = self._context.members.shared_machines()
            self._spread_max = min(COPIES, self._count_machines(self._usable))
        return self._usable

    def _count_machines(self, members: Iterable[bytes]) -> int:
        return len({self._machines.get(member, member) for member in members})  # type: ignore[call-overload]

    def _by_hash(self, id: str, nodes: Iterable[NodeId]) -> list[bytes]:
        """Return ``nodes`` in the order in which they keep ``id``, on which all nodes with the same view agree."""
        return list(map(bytes, placement.spread(placement.rank(id, nodes), self._machines)))

    @property
    def successors(self) -> list[NodeId]:
        """The members to which this node hands over when it stops."""
        peers = self._context.peers
        usable = [peers[member] for member in self.usable]
        return [peer.id for peer in placement.successors(peers[self._context.id], usable)]

    def _would_lose_disks(self, keepers: tuple[bytes, ...]) -> bool:
        """Whether one of ``keepers`` may have a disk, and the usable members have none, or have ``keeper=False``.

        Such a record does not move: a script that outlives the last server would take the only copy with it.
        """
        usable = self.usable
        if not usable:
            return False
        usable_tier = placement.tier(self._context.peers[usable[0]])
        if all(usable_tier):
            return False
        peers = [self.peer(keeper) for keeper in keepers if not self.is_retired(keeper)]
        return any(peer is None or (peer.has_disk and placement.tier(peer) > usable_tier) for peer in peers)

    def place(self, id: str) -> tuple[bytes, ...]:
        """Return the keepers for a new record. The result is empty if no member can take it."""
        usable = self.usable
        # Otherwise the last member could create no record while it stops.
        if not usable and self.is_stopping(self.me) and self._context.rights.may_keep(self._context.id):
            return (self.me,)
        return tuple(self._by_hash(id, usable)[:COPIES])

    def target(self, id: str, keepers: tuple[bytes, ...], *, is_urgent: bool = False) -> tuple[bytes, ...]:
        """Return the keepers that a record should have now. If it ``is_urgent``, a restart is not waited for."""
        if self._would_lose_disks(keepers):
            return keepers
        usable = self.usable
        # Keepers are rebalanced only to reach a further machine: most records end too soon for more to pay.
        are_usable = len(keepers) >= min(COPIES, len(usable)) and all(keeper in usable for keeper in keepers)
        if are_usable and self._count_machines(keepers) >= self._spread_max:
            return keepers
        spares = [member for member in self._by_hash(id, usable) if member not in keepers]
        kept = [
            keeper
            for keeper in keepers
            if keeper in usable or self._is_waited_for(keeper, has_spare=bool(spares), is_urgent=is_urgent)
        ]
        chosen = placement.spread(kept + spares, self._machines)[:COPIES]
        target = tuple(member for member in kept + spares if member in chosen)
        if target == keepers:
            return keepers
        able = tuple(filter(self.is_able, target))
        if is_majority_of(target, able):
            return target
        # A change to that set could not be committed, and would block the record. So absent keepers are dropped early.
        return able or keepers

    def stand_ins(self, id: str, config: Config) -> tuple[bytes, ...]:
        """Return the stand-ins that a record should have now: none unless the last members with a disk are stopping."""
        if not self._would_lose_disks(config.keepers):
            return ()
        if any(member in self.usable for member in config.stand_ins):
            return config.stand_ins
        if not any(self.is_stopping(keeper) and self.has_disk(keeper) for keeper in config.keepers):
            return ()
        # Copies cost memory and delay the stop, and a script or a gateway could do nothing with them.
        workers = [member for member in self.usable if self._runs_tasks(member) and member not in config.keepers]
        workers = [member for member in workers if self._context.peers[member].keeping == "yes"]
        return tuple(self._by_hash(id, workers)[:COPIES])

    def should_keep_copy(self, config: Config) -> bool:
        """Whether this node keeps its copy of a record that no longer names it, since no member has taken its place."""
        me = self._context.peers[self._context.id]
        return len(config.voters) < COPIES and all(placement.tier(me)) and self._context.rights.may_keep(me.id)

    def _is_waited_for(self, keeper: bytes, *, has_spare: bool, is_urgent: bool) -> bool:
        """Whether a keeper that is not usable stays for now, so that a short fault does not move all its records."""
        if self.is_retired(keeper):
            return False
        peer = self.peer(keeper)
        now = self._context.clock()
        if peer is None:
            return now - self._context.began < REPLACE_S
        if peer.state == "left" or peer.status == "stopping":
            return False
        if peer.state == "alive":
            # A full disk may recover. A member that lacks a disk, or the right to keep records, will not.
            return peer.status == "full" and now - self._full_since[peer.id] < REPLACE_S
        # Its copies have ended with its process.
        if peer.has_ended and not peer.has_disk:
            return False
        if peer.cause == "closed" and has_spare:
            return not is_urgent and now - peer.since < RESTART_S
        return now - peer.since < REPLACE_S

    def coordinator(self, config: Config) -> bytes | None:
        """Return the keeper that acts for a record: it changes its keepers, and finds a node for its task."""
        return self._group(config.members).coordinator

    def are_able(self, members: tuple[bytes, ...]) -> bool:
        """Whether all of them can vote."""
        return self._group(members).are_all_able

    def _group(self, members: tuple[bytes, ...]) -> _Group:
        group = self._groups.get(members)
        if group is None:
            if len(self._groups) >= GROUPS_MAX:
                self._groups.clear()
            able = list(filter(self.is_able, members))
            candidates = able or list(filter(self.is_present, members))
            coordinator = candidates[0] if candidates else None
            peers = map(self.peer, members)
            incarnations = tuple(peer.incarnation if peer is not None and peer.is_present else 0 for peer in peers)
            group = _Group(coordinator, are_all_able=len(able) == len(members), incarnations=incarnations)
            self._groups[members] = group
        return group

    # -- majorities --------------------------------------------------------------------------------------------------

    def missing(self, config: Config) -> list[bytes]:
        """Return the keepers that cannot vote. The result is empty as long as the others are a majority."""
        if self.are_able(config.members):
            return []
        able = list(filter(self.is_able, config.members))
        if is_majority(config, able):
            return []
        return [member for member in config.voters if member not in able]

    def are_all_retired(self, config: Config) -> bool:
        """Whether all keepers were declared lost, so that only a kept copy or a stand-in can continue the record."""
        return all(map(self.is_retired, config.voters))

    def reaches_most_holders(self, config: Config) -> bool:
        """Whether most of the members are present that may have a kept copy of a record, or are its stand-ins."""
        peers = [peer for peer in self._permitted_peers() if peer.state != "left"]
        holders = [peer.id for peer in peers if peer.is_keeper or (peer.id in config.stand_ins and not peer.has_ended)]
        holders += filter(self._context.rights.may_write, self._context.members.unheard_keepers())
        remaining = [holder for holder in holders if not self.is_retired(holder)]
        return is_majority_of(remaining, self.present())

    def minority_wait_s(self, config: Config) -> float:
        """Return for how long the able keepers still wait before they continue as a minority; infinity for a majority.

        Without the wait, every short partition would run the steps of a task on both sides.
        """
        waits = [self._wait_s(keeper) for keeper in self.missing(config)]
        return round(max(waits, default=inf), 3)

    def _wait_s(self, keeper: bytes) -> float:
        peer = self.peer(keeper)
        now = self._context.clock()
        if peer is None:
            return self._context.joining.known_members_left_s()
        # A keeper that is present but cannot write, or whose process has ended, is not at work behind a partition.
        if peer.is_present or peer.cause in ("closed", "left"):
            return 0.0
        return max(0.0, peer.since + MINORITY_S - now)

    def incarnations(self, config: Config) -> tuple[int, ...]:
        """Return a value that changes when one of the keepers comes, goes, restarts or gets another status."""
        return self._group(config.members).incarnations


def _has_crashed(peer: Peer) -> bool:
    """Whether its process has ended without leaving the mesh."""
    return peer.state == "down" and peer.cause == "closed"
