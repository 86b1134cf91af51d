"""Gives a node the settings ``dask.…``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from gossamer.mesh.cli.process.plugin import Plugin

if TYPE_CHECKING:
    from gossamer.mesh.cli.process.up_options import UpOptions
    from gossamer.mesh.node import Node


class DaskPlugin(Plugin):
    def configure(self, options: UpOptions, given: Mapping[str, Any]) -> UpOptions:
        self._budget = options.settings["dask"]
        return options

    def prepare_node(self, node: Node) -> None:
        from gossamer.mesh.integrations.dask.extension import DaskExtension

        DaskExtension.of(node).budget = self._budget
