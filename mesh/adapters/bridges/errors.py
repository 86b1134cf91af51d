"""The errors of routes."""

from __future__ import annotations

from gossamer.root import MeshError

__all__ = ["RouteStopped"]


class RouteStopped(MeshError):
    """The route ``route`` cannot continue. What it has not delivered stays in a queue or stream."""

    def __init__(self, route: str, reason: str, remedy: str) -> None:
        super().__init__(f"the route {route} has stopped: {reason}. {remedy}")
        self.route, self.reason, self.remedy = route, reason, remedy


class Unusable(Exception):
    """The fault is in one of the messages. ``may_pass``: another attempt could succeed."""

    def __init__(self, reason: object, *, may_pass: bool = False) -> None:
        super().__init__(str(reason))
        self.may_pass = may_pass


class NotNow(MeshError):
    """The mesh cannot take a message at the moment, whatever it contains."""
