"""The errors of routes between a message broker and the mesh."""

from collections.abc import Collection, Hashable, Mapping

from gossamer.crdt.core.root_errors import MeshError
from gossamer.mesh.base.adapter_errors import AdapterError

__all__ = ["RecordsRefused", "RouteStopped"]


class RecordsRefused(MeshError):
    """The broker will never take some of the records, for example because they are too large. It has confirmed all
    others. ``reasons`` has a sentence for each, by its index."""

    def __init__(self, reasons: Mapping[int, str]) -> None:
        super().__init__(f"the broker refused {len(reasons)} of the messages: {next(iter(reasons.values()))}")
        self.reasons = dict(reasons)


class BrokerFull(AdapterError):
    """The broker takes no more at the moment. It has confirmed the records with the indexes ``confirmed``."""

    def __init__(self, reason: str, remedy: str, confirmed: Collection[int]) -> None:
        super().__init__(reason, remedy)
        self.confirmed = confirmed


class RouteStopped(MeshError):
    """The route ``route`` cannot continue. What it has not delivered stays in a queue or stream."""

    def __init__(self, route: str, reason: str, remedy: str) -> None:
        super().__init__(f"the route {route} has stopped: {reason}. {remedy}")
        self.route = route
        self.reason = reason
        self.remedy = remedy


class Unusable(Exception):
    """One of the messages caused the failure. ``is_transient``: a retry could succeed."""

    def __init__(self, reason: object, *, is_transient: bool = False) -> None:
        super().__init__(str(reason))
        self.is_transient = is_transient


class NotNow(MeshError):
    """The mesh cannot take a message at the moment, whatever it contains."""


class WorkerLost(Exception):
    """A node has stopped or become unreachable during a call. ``worker`` identifies the node and its incarnation."""

    def __init__(self, reason: object, worker: Hashable) -> None:
        super().__init__(str(reason))
        self.worker = worker
