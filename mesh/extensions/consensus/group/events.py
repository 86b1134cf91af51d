"""Events of voters, as ``node.events()`` reports them."""

from dataclasses import dataclass
from typing import ClassVar

from gossamer.mesh.protocol.facts import Fact


@dataclass(frozen=True, slots=True)
class VotersLeaderChanged(Fact):
    """This voter has learned that ``leader`` leads the voters in ``term``."""

    name: ClassVar[str] = "voters.leader_changed"
    leader: str
    term: int


@dataclass(frozen=True, slots=True)
class VotersChanged(Fact):
    """The voters were bootstrapped or changed. ``voters`` and ``learners`` are names, separated by commas."""

    name: ClassVar[str] = "voters.changed"
    voters: str
    learners: str


@dataclass(frozen=True, slots=True)
class VotersConflict(Fact):
    """Several ``groups`` were bootstrapped separately. None decides until you run ``gossamer voters choose``."""

    name: ClassVar[str] = "voters.conflict"
    level: ClassVar[str] = "warning"
    groups: str


@dataclass(frozen=True, slots=True)
class VoterFailed(Fact):
    """This voter takes no part, because of ``problem``."""

    name: ClassVar[str] = "voters.failed"
    level: ClassVar[str] = "warning"
    problem: str
    remedy: str
