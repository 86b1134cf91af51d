"""The option ``--audit`` of ``gossamer up``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from mesh.cli.process.plugin import Plugin

if TYPE_CHECKING:
    from mesh.cli.process.up import UpOptions


class AuditPlugin(Plugin):
    options = (
        click.option(
            "--audit/--no-audit",
            default=None,
            envvar="GOSSAMER_AUDIT",
            help="Keep an audit log. Default: with an invitation.",
        ),
    )

    def configure(self, options: UpOptions, given: Mapping[str, Any]) -> UpOptions:
        from dataclasses import replace

        if given["audit"] is None:
            return options
        config = options.settings["node"]
        config = replace(config, audit=replace(config.audit, enabled=given["audit"]))
        return replace(options, settings={**options.settings, "node": config})
