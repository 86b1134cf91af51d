"""Events of the connections to brokers, registries and archives."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.protocol.facts import Fact
from gossamer.transport.identity import NodeId

__all__ = ["AdapterDown", "AdapterUp"]


@dataclass(frozen=True, slots=True)
class AdapterUp(Fact):
    """The server at ``url`` works, for the first time or again. ``kind`` is "broker", "registry" or "archive"."""

    name: ClassVar[str] = "adapter.up"
    kind: str
    url: str

    def _sentence(self, name_of: Callable[[NodeId], str]) -> str:
        return escape(f"{self.kind} {self.url} is up")


@dataclass(frozen=True, slots=True)
class AdapterDown(Fact):
    """The server at ``url`` cannot be used. The node continues, and reports ``AdapterUp`` when the server works."""

    name: ClassVar[str] = "adapter.down"
    level: ClassVar[str] = "warning"
    kind: str
    url: str
    reason: str
    remedy: str

    def _sentence(self, name_of: Callable[[NodeId], str]) -> str:
        return escape(f"{self.kind} {self.url} is down: {self.reason}" + (self.remedy and f" — {self.remedy}"))
