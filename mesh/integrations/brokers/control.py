"""The requests with which commands list broker routes and dismiss stopped ones."""

from dataclasses import asdict
from typing import Any

from gossamer.mesh.core.control_request import ControlQuery, ControlRequest, NotSo
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.integrations.brokers.extension import DISMISS, BridgesExtension


class Routes(ControlQuery, frozen=True, tag="routes"):
    """The routes of all members, and those that have stopped. See ``RouteReport``."""

    async def answer(self, node: CoreNode) -> Any:
        return [asdict(report) for report in BridgesExtension.of(node).reports()]


class DismissRoute(ControlRequest, frozen=True, tag="route-dismiss"):
    """Forget a stopped route. ``route`` is its name, or a part that no other has. The answer is the whole name."""

    for_clients = True
    right = DISMISS

    route: str

    async def answer(self, node: CoreNode) -> Any:
        bridges = BridgesExtension.of(node)
        stopped = {report.route for report in bridges.reports() if report.state == "stopped"}
        matches = [self.route] if self.route in stopped else [name for name in stopped if self.route in name]
        if not matches or not self.route:
            raise NotSo(f"no stopped route has {self.route!r:.200} in its name: `gossamer routes` lists them")
        if len(matches) > 1:
            raise NotSo(f"{len(matches)} stopped routes have {self.route!r:.200} in their names: be more specific")
        await bridges.dismiss(matches[0])
        return matches[0]
