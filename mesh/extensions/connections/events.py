"""Events of the connections to brokers, registries and archives."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from mesh.protocol.facts import Fact

__all__ = ["AdapterDown", "AdapterUp"]


@dataclass(frozen=True, slots=True)
class AdapterUp(Fact):
    """The server at ``url`` works, for the first time or again. ``kind`` is "broker", "registry" or "archive"."""

    name: ClassVar[str] = "adapter.up"
    kind: str
    url: str


@dataclass(frozen=True, slots=True)
class AdapterDown(Fact):
    """The server at ``url`` cannot be used. The node continues, and reports ``AdapterUp`` when the server works."""

    name: ClassVar[str] = "adapter.down"
    level: ClassVar[str] = "warning"
    kind: str
    url: str
    reason: str
    remedy: str
