"""Which members get data: the one policy for tasks, blobs, partial spaces, quotas and the archive.

Nodes that know the same members get the same keepers, by rendezvous hashing. When a member joins or leaves, only the
data that it keeps changes its place. Callers pass only the members that have the right to their data.

Source: Thaler and Ravishankar 1998, "Using name-based mappings to increase hit rates".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from hashlib import blake2b
from typing import Protocol, TypeVar

from mesh.transport.identity import NodeId


class Candidate(Protocol):
    """What the policy reads of a ``Peer``."""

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


C = TypeVar("C", bound=Candidate)


def score(id: str, node: NodeId) -> bytes:
    """Return the weight of ``node`` for ``id``. Stored data is found by it, so it must never change."""
    return blake2b(id.encode(), digest_size=8, key=node).digest()


def rank(id: str, nodes: Iterable[NodeId]) -> list[NodeId]:
    """Return ``nodes`` in the order in which they keep ``id``."""
    order = list(nodes)
    if len(order) > 1:
        order.sort(key=lambda node: score(id, node), reverse=True)
    return order


def choose(id: str, count: int, has_disk: Mapping[NodeId, bool], keepers: Collection[NodeId]) -> list[NodeId]:
    """Return ``count`` of the nodes in ``has_disk`` for data that is costly to move.

    Those with a disk come first, and of each kind the present ``keepers``: so a member that joins displaces none.
    All members must choose alike, whatever their version.
    """
    order = sorted(rank(id, has_disk), key=lambda node: (not has_disk[node], node not in keepers))
    return order[:count]


def eligible(members: Iterable[C]) -> list[C]:
    """Return the present members whose copies count: those with a disk, or all if none has one.

    Full disks and suspected members count too, or a short fault would put new data in memory only.
    """
    present = [member for member in members if member.is_present]
    return [member for member in present if member.has_disk] or present


def staying(members: Iterable[C]) -> list[C]:
    """Return the present members that are not stopping."""
    return [member for member in members if member.is_present and member.status != "stopping"]


def successors(me: Candidate, members: Iterable[C], *, keeps_original: bool = False) -> list[C]:
    """Return the members to which ``me`` may hand over when it stops. The one most likely to stay comes first.

    Nothing moves from a disk to memory: a script that outlives the last server would take it along. That cannot happen
    if this node ``keeps_original``, and uses it again when it returns.
    """
    able = [member for member in staying(members) if member.id != me.id and member.status != "full"]
    if me.has_disk and not keeps_original:
        able = [member for member in able if member.has_disk]
    return sorted(able, key=lambda member: (member.state != "alive", not member.has_disk, member.since, member.id))


def away(members: Collection[C]) -> list[C]:
    """Return the members out of reach that may come back with data that no present member has."""
    silent = [member for member in members if member.state in ("suspect", "down")]
    if any(member.has_disk and member.is_present for member in members):
        return silent
    # The last disks had no successor.
    return silent + [member for member in members if member.has_disk and member.state == "left"]
