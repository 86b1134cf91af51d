"""The option ``--consensus`` of the commands that run a node."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from mesh.cli.process.plugin import Plugin

if TYPE_CHECKING:
    from mesh.cli.process.up import UpOptions


class ConsensusPlugin(Plugin):
    options = (
        click.option(
            "--consensus",
            metavar="URL",
            envvar="GOSSAMER_CONSENSUS",
            help="Keep locks, leaders and kv in this etcd cluster (etcd://HOST:PORT). Default: what the mesh uses.",
        ),
    )

    def configure(self, options: UpOptions, given: Mapping[str, Any]) -> UpOptions:
        return options.with_arguments(consensus=given["consensus"])
