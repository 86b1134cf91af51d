"""The events of routes. ``route`` is always "SOURCE -> TARGET", without passwords."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.protocol.facts import Fact
from gossamer.transport.identity import NodeId

__all__ = ["RouteEnded", "RouteLost", "RouteNotDurable", "RouteRejected", "RouteResumed", "RouteWaiting"]


@dataclass(frozen=True, slots=True)
class RouteWaiting(Fact):
    """The mesh does not take the route's messages at the moment. They stay in the broker, and the route retries."""

    name: ClassVar[str] = "route.waiting"
    level: ClassVar[str] = "warning"
    route: str
    reason: str

    def _sentence(self, name_of: Callable[[NodeId], str]) -> str:
        return escape(f"route {self.route} waits: {self.reason}")


@dataclass(frozen=True, slots=True)
class RouteResumed(Fact):
    """The route delivers messages: it has waited, or another node has run it until now."""

    name: ClassVar[str] = "route.resumed"
    route: str

    def _sentence(self, name_of: Callable[[NodeId], str]) -> str:
        return escape(f"route {self.route} delivers")


@dataclass(frozen=True, slots=True)
class RouteRejected(Fact):
    """A message could not be used. ``total`` counts all such messages; there is at most one event a second."""

    name: ClassVar[str] = "route.rejected"
    level: ClassVar[str] = "warning"
    route: str
    id: str
    reason: str
    total: int

    def _sentence(self, name_of: Callable[[NodeId], str]) -> str:
        return escape(f"route {self.route} has rejected {self.id} ({self.total} so far): {self.reason}")


@dataclass(frozen=True, slots=True)
class RouteLost(Fact):
    """The route has missed messages. ``total`` counts those that it knows of; there is at most one event a second."""

    name: ClassVar[str] = "route.lost"
    level: ClassVar[str] = "warning"
    route: str
    reason: str
    total: int

    def _sentence(self, name_of: Callable[[NodeId], str]) -> str:
        return escape(f"route {self.route} has lost messages ({self.total} counted so far): {self.reason}")


@dataclass(frozen=True, slots=True)
class RouteNotDurable(Fact):
    """No member has a data directory, so the route acknowledges messages whose tasks are only in memory."""

    name: ClassVar[str] = "route.not_durable"
    level: ClassVar[str] = "warning"
    route: str
    reason: str = "no member has a data directory, so the tasks are only in memory"

    def _sentence(self, name_of: Callable[[NodeId], str]) -> str:
        return escape(f"route {self.route}: {self.reason}")


@dataclass(frozen=True, slots=True)
class RouteEnded(Fact):
    """The route cannot continue. ``Route.wait`` raises ``RouteStopped``."""

    name: ClassVar[str] = "route.stopped"
    level: ClassVar[str] = "error"
    route: str
    reason: str
    remedy: str

    def _sentence(self, name_of: Callable[[NodeId], str]) -> str:
        return escape(f"route {self.route} has stopped: {self.reason}")
