"""Reads the text of ``node.metrics()`` as Prometheus would."""

from __future__ import annotations

from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

from gossamer.sim.node import SimNode

DEPLOY = Path(__file__).parents[5] / "deploy"


class Scrape:
    """The samples of some nodes at one moment."""

    def __init__(self, *nodes: SimNode) -> None:
        self.families = [each for node in nodes for each in text_string_to_metric_families(node.node.metrics())]
        self.samples = [sample for each in self.families for sample in each.samples]

    def __call__(self, name: str, /, **labels: str) -> float:
        """The sum of the series that match. There must be one."""
        found = [
            each.value
            for each in self.samples
            if each.name == f"gossamer_{name}" and labels.items() <= each.labels.items()
        ]
        assert found, f"there is no series {name} with {labels}"
        return sum(found)
