"""The options of ``gossamer up`` for the archive."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from mesh.cli.process.plugin import Plugin

if TYPE_CHECKING:
    from mesh.cli.process.up import UpOptions


class ArchivePlugin(Plugin):
    options = (
        click.option(
            "--archive",
            metavar="URL|off",
            default=None,
            envvar="GOSSAMER_ARCHIVE",
            help="Also archive finished tasks in this database: postgresql://, mongodb://, redis://, sqlite://. "
            "off: nowhere.",
        ),
        click.option("--archive-calls", is_flag=True, help="Also archive the calls that this node's agents answer."),
        click.option("--archive-bodies", is_flag=True, help="The same, with their arguments and results."),
        click.option(
            "--mirror", metavar="SPACE", multiple=True, help="Copy this space to the archive. May be repeated."
        ),
    )

    def configure(self, options: UpOptions, given: Mapping[str, Any]) -> UpOptions:
        calls = "bodies" if given["archive_bodies"] else given["archive_calls"]
        return options.with_arguments(archive=given["archive"], archive_calls=calls, mirror=given["mirror"])
