"""Counts majorities. Members with ``keeper=False`` do not vote, unless there are no other members."""

from collections.abc import Callable, Collection, Container

from gossamer.transport.identity import NodeId


def shortfall(members: Collection[NodeId], having: Container[NodeId], votes: Callable[[NodeId], bool]) -> int:
    """Return how many voters among ``members`` must be added to ``having`` for a majority of the voters."""
    voters = [member for member in members if votes(member)] or members
    majority = len(voters) // 2 + 1
    return max(0, majority - sum(voter in having for voter in voters))
