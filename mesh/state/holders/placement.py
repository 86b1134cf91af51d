"""Chooses the keepers of a partial space, in the order of ``mesh.base.placement``.

A keeper stays one when a member of higher rank joins: a space may be large, and joins frequent.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Collection

from mesh.base.placement import score
from mesh.protocol.members import Member, MemberTable
from mesh.transport.identity import NodeId


def choose_keepers(
    stream: str, replicas: int, keepers: Collection[NodeId], table: MemberTable, may_keep: Callable[[NodeId], bool]
) -> list[NodeId]:
    """At most ``replicas`` online members: first those with a disk, of these first the present ``keepers``.

    Nodes with the same arguments get the same result. It takes O(members) only while a keeper with a disk is missing.
    """

    def is_able(member: Member) -> bool:
        record = member.record
        is_willing = member.state.is_present and not record.status
        return is_willing and may_keep(record.node)

    def rank(member: Member) -> tuple[bool, bool, bytes]:
        node = member.record.node
        return member.record.durable, node in keepers, score(stream, node)

    able = [each for node in keepers if (each := table.get(node)) is not None and each.record.durable and is_able(each)]
    if len(able) < replicas:
        able = [*filter(is_able, table)]
    return [each.record.node for each in heapq.nlargest(replicas, able, key=rank)]


def keeper_of(holder: NodeId, keepers: list[NodeId]) -> NodeId:
    """The keeper that forwards changes to ``holder``."""
    return keepers[holder[0] % len(keepers)]
