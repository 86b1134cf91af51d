"""Events of locks and leaders."""

from dataclasses import dataclass
from typing import ClassVar

from gossamer.mesh.protocol.facts import Fact

__all__ = ["LeaseExpired", "LeaseNotReleased"]


@dataclass(frozen=True, slots=True)
class LeaseExpired(Fact):
    """This node has lost its lease on the lock or leadership ``lock``. ``token`` is 0 if it was still waiting; it then
    waits again at the end of the queue."""

    name: ClassVar[str] = "lease.expired"
    level: ClassVar[str] = "warning"
    lock: str
    token: int
    cause: str


@dataclass(frozen=True, slots=True)
class LeaseNotReleased(Fact):
    """This node has stopped before a majority confirmed the release of ``lock``. Other callers may have to wait for
    ``ttl_s`` seconds, in which the voters run."""

    name: ClassVar[str] = "lease.not_released"
    level: ClassVar[str] = "warning"
    lock: str
    token: int
    ttl_s: float
