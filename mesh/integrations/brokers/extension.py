"""Implements ``node.bridge``: starts, reports and stops a node's routes between message brokers and the mesh."""

from __future__ import annotations

import asyncio
import shlex
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.metrics import Labels
from gossamer.mesh.extensions.connections.extension import AdaptersExtension
from gossamer.mesh.messaging.content.spans import outside_spans
from gossamer.mesh.trust.policy import Need

if TYPE_CHECKING:
    from gossamer.mesh.integrations.brokers.broker import Broker
    from gossamer.mesh.integrations.brokers.ends import MeshEnd
    from gossamer.mesh.integrations.brokers.route import Route
    from gossamer.mesh.integrations.brokers.table import RouteReport, RouteTable

SPACE = "mesh.bridges"
ROUTES_MAX = 64  # per node; each has its own connections
DISMISS = Need(None, "dismiss routes")


class BridgesExtension(Extension):
    """Runs routes, and drains before the extensions that they deliver to. Routes do not restart with the node."""

    control = ("gossamer.mesh.integrations.brokers.control",)

    def __init__(self) -> None:
        self._routes: dict[str, Route] = {}  # also those that have ended, until their place is needed
        self._tables: dict[Context, RouteTable] = {}  # each private namespace has its own
        self._repairs: dict[Context, Any] = {}

    def open(self, context: Context) -> None:
        super().open(context)
        self._routes = {}
        self._tables = {}
        self._repairs = {}
        AdaptersExtension.of(context.node).describe_routes = self._describe
        context.metrics.computed(
            "counter",
            "bridge_messages_total",
            "Messages of a route that were delivered, rejected, dropped as a loop, or lost.",
            ("route", "outcome"),
            self._read_counts,
        )
        context.metrics.computed(
            "gauge",
            "bridge_blocked",
            "1 while a route waits for its broker or for the mesh, or has stopped with an error, else 0.",
            ("route",),
            lambda: {(name,): int(bool(each.problem)) for name, each in self._visible().items()},
        )
        context.metrics.computed(
            "gauge",
            "bridge_lag",
            "Messages in the queue or stream of a route that are not finished. Absent if the broker does not say.",
            ("route",),
            lambda: {(name,): route.lag for name, route in self._visible().items() if route.lag is not None},
        )
        context.metrics.computed(
            "gauge",
            "bridge_state",
            "1 for the state of each route of the mesh: running, blocked or stopped. A route that has failed, or whose "
            "node has crashed, is stopped until it runs again or is dismissed.",
            ("route", "state"),
            lambda: {(report.route, report.state): 1 for report in self.reports()},
        )

    def start(self) -> None:
        for each in self._contexts():
            if each.has_space(SPACE):  # it may have routes of an earlier run, for which the others would wait
                self._keep_table(each)

    def _contexts(self) -> list[Context]:
        return [
            self.context,
            *(each for name, each in self.context.private.items() if self.context.rights.may_see(name)),
        ]

    def _namespace_of(self, end: MeshEnd) -> str:
        guard = self.context.rights.guard
        return (guard and end.kind == "topic" and guard.topic(end.name).namespace) or end.namespace

    def _visible(self) -> dict[str, Route]:
        may_see = self.context.rights.may_see
        return {name: it for name, it in self._routes.items() if may_see(self._namespace_of(it._flow.ends.mesh))}

    def _keep_table(self, context: Context) -> None:
        if context not in self._repairs:
            self._repairs[context] = context.spawn(self._table(context).repair(), "table of routes")

    def add(self, source: str | Broker, target: str | Broker, rejected: str | Broker | None) -> Route:
        from gossamer.mesh.integrations.brokers.ends import Ends
        from gossamer.mesh.integrations.brokers.route import Route

        ends = Ends.parse(source, target, rejected)
        if (same := self._routes.get(str(ends))) is not None and same.is_running:
            raise ValueError(f"this node runs the route {ends} already: stop it first, or run it on another node too")
        if len(self._routes) >= ROUTES_MAX:
            self._routes = {name: each for name, each in self._routes.items() if each.is_running}
        if len(self._routes) >= ROUTES_MAX:
            raise ValueError(f"a node can run at most {ROUTES_MAX} routes: run this one on another node")
        inside = self.context.within(self._namespace_of(ends.mesh))
        with outside_spans():
            route = self._routes[str(ends)] = Route(self.context, ends, self._table(inside))
        self._keep_table(inside)
        return route

    def _table(self, context: Context) -> RouteTable:
        if context not in self._tables:
            from gossamer.mesh.integrations.brokers.table import RouteTable

            self._tables[context] = RouteTable(context, SPACE)
        return self._tables[context]

    @property
    def is_idle(self) -> bool:
        return not any(each.is_running for each in self._routes.values())

    def reports(self) -> list[RouteReport]:
        """The routes that the caller may see. A bridge has no control socket, so each member shows those of all."""
        in_use = [context for context in self._contexts() if context in self._tables or context.has_space(SPACE)]
        return [report for context in in_use for report in self._table(context).reports()]

    async def dismiss(self, route: str) -> None:
        """Forget that ``route`` has stopped. Raises ``AccessDenied``."""
        guard = self.context.rights.guard
        for context in self._contexts():
            table = self._table(context)
            if any(report.route == route for report in table.reports()):
                context.rights.require(DISMISS, None if guard is None else guard.actor)
                table.dismiss(route)
                await context.space(SPACE).flush()

    def _describe(self) -> list[dict[str, Any]]:
        return [_as_adapter(report) for report in self.reports()]

    def _read_counts(self) -> dict[Labels, float]:
        counts = {name: asdict(each.counts) for name, each in self._visible().items()}
        return {(name, outcome): count for name, each in counts.items() for outcome, count in each.items()}

    async def drain(self, grace_s: float) -> None:
        await asyncio.gather(*(each.stop(grace_s) for each in self._routes.values()))

    def close(self) -> None:
        for each in self._routes.values():
            each.abandon()
        for repair in self._repairs.values():
            repair.cancel()
        super().close()


def _as_adapter(report: RouteReport) -> dict[str, Any]:
    detail = f"on {report.node}"
    remedy = report.remedy
    if report.state == "stopped":
        detail = f"the route has stopped on {report.node}"
        remedy += f". If it is no longer needed: gossamer routes --dismiss {shlex.quote(report.route)}"
    return {
        "kind": "route",
        "url": report.route,
        "state": "up" if report.state == "running" else "down",
        "detail": detail,
        "problem": report.problem,
        "remedy": remedy,
    }
