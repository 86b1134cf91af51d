"""The quorum rules that make a task id unique. The members that vote on ids are called electors.

A record may be stored on any members. It wins its id in two steps: first it gets more copies than a search may miss,
and then a search finds no other record. If two records both do this, the later search finds the other one.
"""

from collections.abc import Collection

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.members import COPIES


def electors(context: Context) -> list[bytes]:
    """Return the members with a disk that vote, and have neither left nor been retired.

    An absent one counts for however long it is away: it may be at work behind a partition.
    """
    present = [peer.id for peer in context.peers.values() if peer.is_present and peer.has_disk]
    return [
        bytes(node)
        for node in dict.fromkeys([*present, *context.members.absences()])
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
