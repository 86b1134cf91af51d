"""What ``voters.status()`` and ``voters.list()`` return."""

from dataclasses import dataclass
from typing import Literal

from gossamer.transport.identity import NodeId


@dataclass(frozen=True, slots=True)
class Voter:
    """A voter, or a learner: a member that copies the log before it may vote.

    ``term`` is its own term, and ``lag`` the number of committed entries that it has not applied. Both are None if it
    did not answer. ``problem`` is empty, or a few words such as "does not answer" or "has lost its data".
    """

    name: str
    id: NodeId
    leader: bool
    role: Literal["leader", "follower", "learner"]
    term: int | None
    lag: int | None
    problem: str


@dataclass(frozen=True, slots=True)
class VoterGroup:
    """A group of voters. ``id`` has 8 hexadecimal digits. ``leader`` is a name, or None if no voter leads."""

    id: str
    leader: str | None
    term: int
    commit: int
    has_quorum: bool
    voters: tuple[Voter, ...]
