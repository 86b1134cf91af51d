"""The quorum rules that make a task id unique. The members that vote on ids are called electors.

A record may be stored on any members. It wins its id in two steps: first it gets more copies than a search may miss,
and then a search finds no other record. If two records both do this, the later search finds the other one.
"""

from __future__ import annotations

from collections.abc import Collection

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.members import COPIES

ABSENT_S = 300.0  # seconds of running time; a guess that outlasts a reboot, and the staggered start of a site


def electors(context: Context, absent_s: float = ABSENT_S) -> list[bytes]:
    """Return the members with a disk that vote, and have not left. One that is absent counts for ``absent_s``.

    On a node that may not be alone, it counts until it is retired.
    """
    present = [peer.id for peer in context.peers.values() if peer.is_present and peer.has_disk]
    absent = [
        node
        for node, seconds in context.members.absences().items()
        if seconds < absent_s or not context.joining.may_be_alone
    ]
    return [
        bytes(node)
        for node in dict.fromkeys(present + absent)
        if context.rights.may_keep(node) and context.members.votes(node)
    ]


def silent_max(electorate: Collection[bytes]) -> int:
    """Return how many electors a search may miss: a minority that is too small to have all copies of a record."""
    largest_minority = max(0, len(electorate) - 1) // 2
    return min(largest_minority, COPIES - 1)


def awaited(electorate: Collection[bytes], heard: Collection[bytes]) -> list[bytes]:
    """Return the electors that were not ``heard``, or none if a search may miss that many."""
    silent = [member for member in electorate if member not in heard]
    return silent if len(silent) > silent_max(electorate) else []
