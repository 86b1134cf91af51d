"""The events of routes. ``route`` is always "SOURCE -> TARGET", without passwords."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from mesh.protocol.facts import Fact

__all__ = ["RouteEnded", "RouteLost", "RouteNotDurable", "RouteRejected", "RouteResumed", "RouteWaiting"]


@dataclass(frozen=True, slots=True)
class RouteWaiting(Fact):
    """The mesh does not take the route's messages at the moment. They stay in the broker, and the route retries."""

    name: ClassVar[str] = "route.waiting"
    level: ClassVar[str] = "warning"
    route: str
    reason: str


@dataclass(frozen=True, slots=True)
class RouteResumed(Fact):
    """The route delivers messages: it has waited, or another node has run it until now."""

    name: ClassVar[str] = "route.resumed"
    route: str


@dataclass(frozen=True, slots=True)
class RouteRejected(Fact):
    """A message could not be used. ``total`` counts all such messages; there is at most one event a second."""

    name: ClassVar[str] = "route.rejected"
    level: ClassVar[str] = "warning"
    route: str
    id: str
    reason: str
    total: int


@dataclass(frozen=True, slots=True)
class RouteLost(Fact):
    """The route has missed messages. ``total`` counts those that it knows of; there is at most one event a second."""

    name: ClassVar[str] = "route.lost"
    level: ClassVar[str] = "warning"
    route: str
    reason: str
    total: int


@dataclass(frozen=True, slots=True)
class RouteNotDurable(Fact):
    """No member has a data directory, so the route acknowledges messages whose tasks are only in memory."""

    name: ClassVar[str] = "route.not_durable"
    level: ClassVar[str] = "warning"
    route: str
    reason: str = "no member has a data directory, so the tasks are only in memory"


@dataclass(frozen=True, slots=True)
class RouteEnded(Fact):
    """The route cannot continue. ``Route.wait`` raises ``RouteStopped``."""

    name: ClassVar[str] = "route.stopped"
    level: ClassVar[str] = "error"
    route: str
    reason: str
    remedy: str
