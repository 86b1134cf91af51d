"""The extension for the routes of a node."""

from __future__ import annotations

import asyncio
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from mesh.adapters.base.extension import AdaptersExtension
from mesh.core.extension import Context, Extension
from mesh.core.metrics import Labels
from mesh.messaging.content.spans import outside_spans

if TYPE_CHECKING:
    from mesh.adapters.bridges.broker import Broker
    from mesh.adapters.bridges.route import Route
    from mesh.adapters.bridges.table import RouteTable

SPACE = "mesh.bridges"
ROUTES_MAX = 64  # of one node; each has its own connections


class BridgesExtension(Extension):
    """It drains before the extensions that its routes deliver to. Routes do not start again with the node."""

    def __init__(self) -> None:
        self._routes: dict[str, Route] = {}  # also those that have ended, until their place is needed
        self._table: RouteTable | None = None
        self._repair: Any = None

    def open(self, context: Context) -> None:
        super().open(context)
        self._routes, self._table, self._repair = {}, None, None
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
            lambda: {(name,): int(bool(each.problem)) for name, each in self._routes.items()},
        )

    def start(self) -> None:
        if self.context.has_space(SPACE):  # it may have routes of an earlier run, for which the others would wait
            self._keep_table()

    def _keep_table(self) -> None:
        self._repair = self._repair or self.context.spawn(self.table.repair(), "table of routes")

    def add(self, source: str | Broker, target: str | Broker, rejected: str | Broker | None) -> Route:
        from mesh.adapters.bridges.ends import Ends
        from mesh.adapters.bridges.route import Route

        ends = Ends.parse(source, target, rejected)
        if (same := self._routes.get(str(ends))) is not None and same.is_running:
            raise ValueError(f"this node runs the route {ends} already: stop it first, or run it on another node too")
        if len(self._routes) >= ROUTES_MAX:
            self._routes = {name: each for name, each in self._routes.items() if each.is_running}
        if len(self._routes) >= ROUTES_MAX:
            raise ValueError(f"a node runs at most {ROUTES_MAX} routes: run this one on another node")
        with outside_spans():
            route = self._routes[str(ends)] = Route(self.context, ends, self.table)
        self._keep_table()
        return route

    @property
    def table(self) -> RouteTable:
        if self._table is None:
            from mesh.adapters.bridges.table import RouteTable

            self._table = RouteTable(self.context, SPACE)
        return self._table

    @property
    def is_idle(self) -> bool:
        return not any(each.is_running for each in self._routes.values())

    def _describe(self) -> list[dict[str, Any]]:
        """A bridge has no control socket, so each member shows the routes of all."""
        return [
            {"kind": "route", "url": route, "state": "down" if row.problem else "up", "detail": f"on {peer.name}",
             "problem": row.problem, "remedy": row.remedy}
            for peer, route, row in self.table.rows()
        ]  # fmt: skip

    def _read_counts(self) -> dict[Labels, float]:
        counts = {name: asdict(each.counts) for name, each in self._routes.items()}
        return {(name, outcome): count for name, each in counts.items() for outcome, count in each.items()}

    async def drain(self, grace_s: float) -> None:
        await asyncio.gather(*(each.stop(grace_s) for each in self._routes.values()))

    def close(self) -> None:
        for each in self._routes.values():
            each.abandon()
        if self._repair is not None:
            self._repair.cancel()
        super().close()
