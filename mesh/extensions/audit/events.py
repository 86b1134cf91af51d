"""The events of the audit log."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar

from gossamer.mesh.protocol.facts import Fact
from gossamer.transport.identity import NodeId

__all__ = ["AuditLogAltered"]


@dataclass(frozen=True, slots=True)
class AuditLogAltered(Fact):
    """The audit log of ``member`` no longer has the history up to the entry ``seq``, which it had shown to this node.

    It was shortened, rewritten, or restored from a backup.
    """

    name: ClassVar[str] = "audit.altered"
    level: ClassVar[str] = "warning"
    member: NodeId
    seq: int

    def _sentence(self, name_of: Callable[[NodeId], str]) -> str:
        return (
            f"{self.name}: the audit log of {name_of(self.member)} no longer has its entry {self.seq}, "
            "which is expected only after a restore — `gossamer audit verify` there lists restores"
        )
