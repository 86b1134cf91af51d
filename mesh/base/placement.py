"""Replica placement: chooses the members (keepers) that store tasks, blobs, partial spaces, quotas and the archive.

Nodes that know the same members get the same keepers, by rendezvous hashing. When a member joins or leaves, only the
data that it keeps moves. Callers pass only the members that have the right to their data. Tasks, blobs and partial
spaces go to different machines first.

Source: Thaler and Ravishankar 1998, "Using name-based mappings to increase hit rates".
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from hashlib import blake2b
from typing import Protocol

from gossamer.transport.identity import NodeId


class PlacementMember(Protocol):
    """The attributes of a ``Peer`` on which placement depends."""

    @property
    def id(self) -> NodeId: ...
    @property
    def state(self) -> str: ...
    @property
    def status(self) -> str: ...
    @property
    def since(self) -> float: ...
    @property
    def has_disk(self) -> bool: ...
    @property
    def is_present(self) -> bool: ...
    @property
    def keeping(self) -> str: ...
    @property
    def is_keeper(self) -> bool: ...


def score(id: str, node: NodeId) -> bytes:
    """Return the weight of ``node`` for ``id``. Stored data is found by it, so it must never change."""
    return blake2b(id.encode(), digest_size=8, key=node).digest()


def rank(id: str, nodes: Iterable[NodeId]) -> list[NodeId]:
    """Return ``nodes`` in the order in which they keep ``id``."""
    order = list(nodes)
    if len(order) > 1:
        order.sort(key=lambda node: score(id, node), reverse=True)
    return order


def spread[N: bytes](order: Iterable[N], machines: Mapping[NodeId, str]) -> list[N]:
    """Return ``order`` with the first node of each machine in front, then the second of each, and so on.

    A node that ``machines`` lacks is on one of its own. The first node stays the first.
    """
    nodes = list(order)
    if not machines:
        return nodes
    seen = Counter[object]()
    turns = {}
    for node in nodes:
        machine = machines.get(node, node)  # type: ignore[call-overload]
        turns[node] = seen[machine]
        seen[machine] += 1
    return sorted(nodes, key=turns.__getitem__)


def choose(
    id: str, count: int, has_disk: Mapping[NodeId, bool], keepers: Collection[NodeId], machines: Mapping[NodeId, str]
) -> list[NodeId]:
    """Return ``count`` of the nodes in ``has_disk`` as the keepers of data that is costly to move.

    Nodes with a disk come first, and are spread over machines. Where that leaves a choice, the current ``keepers``
    stay. So a member that joins displaces one only if it adds a disk or a machine. All members must get the same
    result, whatever their version.
    """
    order = sorted(rank(id, has_disk), key=lambda node: (not has_disk[node], node not in keepers))
    return sorted(spread(order, machines), key=lambda node: not has_disk[node])[:count]


def tier(member: PlacementMember) -> tuple[bool, bool]:
    """Return a sort key that is greater for better keepers: first by a disk, then by not having ``keeper=False``."""
    return member.has_disk, member.keeping == "yes"


def eligible[C: PlacementMember](members: Iterable[C]) -> list[C]:
    """Return the present members whose copies count: those of the best ``tier`` among them.

    Full disks and suspected members count too, or a short fault would put new data in memory only.
    """
    present = [member for member in members if member.is_present]
    best = max(map(tier, present), default=None)
    return [member for member in present if tier(member) == best]


def staying[C: PlacementMember](members: Iterable[C]) -> list[C]:
    """Return the present members that are not stopping."""
    return [member for member in members if member.is_present and member.status != "stopping"]


def successors[C: PlacementMember](
    me: PlacementMember, members: Iterable[C], *, keeps_original: bool = False
) -> list[C]:
    """Return the members to which ``me`` may hand over when it stops. The one most likely to stay comes first.

    Data on a disk never moves to a lower ``tier``. A script without a disk, or a laptop with ``keeper=False``, could
    outlive the last server and then leave with the only copy. With ``keeps_original`` any tier will do, because this
    node keeps its own copy, and uses it again when it returns.
    """
    able = [member for member in staying(members) if member.id != me.id and member.status != "full"]
    if me.has_disk and not keeps_original:
        able = [member for member in able if tier(member) >= tier(me)]

    def preference(member: C) -> tuple[object, ...]:
        return member.state != "alive", not member.has_disk, member.keeping != "yes", member.since, member.id

    return sorted(able, key=preference)


def away[C: PlacementMember](members: Collection[C]) -> list[C]:
    """Return the members out of reach that may come back with data that no present member has."""
    silent = [member for member in members if member.state in ("suspect", "down")]
    if any(member.is_keeper and member.is_present for member in members):
        return [member for member in silent if member.keeping != "no"]
    # No keeper with a disk is present. So the last ones to leave could not hand over, and still have their data.
    return silent + [member for member in members if member.has_disk and member.state == "left"]
