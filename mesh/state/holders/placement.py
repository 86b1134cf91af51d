"""Replica placement: finds the members that can store a partial space. ``mesh.base.placement`` chooses among them.

The present keepers are preferred to a member that has just joined, so that frequent joins do not move large spaces.
"""

from collections.abc import Callable, Collection

from gossamer.mesh.base.placement import choose
from gossamer.mesh.protocol.members import Member, MemberTable
from gossamer.transport.identity import NodeId


def choose_keepers(
    stream: str, replicas: int, keepers: Collection[NodeId], table: MemberTable, may_keep: Callable[[NodeId], bool]
) -> list[NodeId]:
    """Choose up to ``replicas`` online members. It prefers disks, different machines, and the present ``keepers``.

    Members with ``keeper=False`` are chosen only while no other one with a disk is present.
    Nodes with the same arguments get the same result. It takes O(members) unless exactly ``replicas`` keepers have a
    disk, each on a machine of its own.
    """

    def is_able(member: Member) -> bool:
        record = member.record
        # A member has a status only while it is stopping or its disk is full.
        is_willing = member.state.is_present and not record.status
        return is_willing and may_keep(record.node)

    def is_reliable(member: Member) -> bool:
        return member.record.durable and member.record.keeping == "yes"

    members = map(table.get, keepers)
    able = [member for member in members if member is not None and is_reliable(member) and is_able(member)]
    machines: dict[NodeId, str] = {}
    is_settled = len(able) == len({member.record.machine for member in able}) == replicas
    if not is_settled:
        machines = table.shared_machines()
        able = [*filter(is_able, table)]
        if any(is_reliable(member) and member.state.is_present and may_keep(member.record.node) for member in table):
            able = [member for member in able if member.record.keeping == "yes"]
    has_disk = {member.record.node: member.record.durable for member in able}
    return choose(stream, replicas, has_disk, keepers, machines)


def keeper_of(holder: NodeId, keepers: list[NodeId]) -> NodeId:
    """Return the keeper that forwards changes to ``holder``."""
    return keepers[holder[0] % len(keepers)]
