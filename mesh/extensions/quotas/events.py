"""The events of quotas."""

from dataclasses import dataclass
from typing import ClassVar

from gossamer.mesh.protocol.facts import Fact

__all__ = ["QuotaOverdrawn", "QuotaReclaimed", "QuotaRevoked"]


@dataclass(frozen=True, slots=True)
class QuotaReclaimed(Fact):
    """This node took over ``units`` of ``quota`` from retired nodes, or from logs or leases that ended. If a retired
    node still runs, or used units without reaching any member, the limit can be exceeded by that many."""

    name: ClassVar[str] = "quota.reclaimed"
    level: ClassVar[str] = "warning"
    quota: str
    units: int


@dataclass(frozen=True, slots=True)
class QuotaRevoked(Fact):
    """This node was retired or its lease has ended, and another one took over its ``units`` of ``quota``. If a retired
    node used them meanwhile, the limit may have been exceeded."""

    name: ClassVar[str] = "quota.revoked"
    level: ClassVar[str] = "warning"
    quota: str
    units: int


@dataclass(frozen=True, slots=True)
class QuotaOverdrawn(Fact):
    """``units`` of ``quota`` were given out or back twice. They are deducted from free units or later grants."""

    name: ClassVar[str] = "quota.overdrawn"
    level: ClassVar[str] = "warning"
    quota: str
    units: int
