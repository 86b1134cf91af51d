"""The options ``--restore``, ``--member`` and ``--identity`` of ``gossamer up``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from gossamer.mesh.cli.input.options import PathName, ServerOption
from gossamer.mesh.cli.process.plugin import Plugin
from gossamer.mesh.control.errors import Misused

if TYPE_CHECKING:
    from pathlib import Path

    from gossamer.mesh.cli.process.up_options import UpOptions


class RestorePlugin(Plugin):
    """Restores only into a data directory without a node, since a service repeats its options at each start."""

    section = "Restoring a backup"
    options = (
        click.option(
            "--restore",
            type=PathName(dir_okay=False, readable=False),
            metavar="FILE",
            help="Fill the data directory from this backup, if it is empty.",
        ),
        click.option(
            "--member",
            cls=ServerOption,
            servers=("restore",),
            metavar="NAME",
            help="Name or id of the member to restore. Default: this node's name.",
        ),
        click.option(
            "--identity",
            cls=ServerOption,
            servers=("restore",),
            type=PathName(readable=False),
            metavar="FILE",
            help="The private key of an encrypted backup. It is read only if the backup is restored.",
        ),
    )

    def configure(self, options: UpOptions, given: Mapping[str, Any]) -> UpOptions:
        self._file: Path | None = given["restore"]
        self._member: str | None = given["member"]
        self._identity: Path | None = given["identity"]
        self._prepared: Path | None = None  # with --pair, a directory is prepared before the start too
        if self._member is not None and self._file is None:
            raise Misused("--member needs --restore", "to name the node, write gossamer up NAME")
        if self._identity is not None and self._file is None:
            raise Misused("--identity needs --restore", "it names the private key of an encrypted backup")
        return options

    def check(self, options: UpOptions, name: str, data: Path) -> None:
        if self._file is not None:
            from gossamer.mesh.extensions.backup.cli.own_directory import check_restore

            check_restore(self._file, self._identity, self._member, options, name, data)

    async def prepare_directory(self, options: UpOptions, name: str, data: Path) -> None:
        if self._file is None or data == self._prepared:
            return
        self._prepared = data
        from gossamer.mesh.extensions.backup.cli.own_directory import restore_if_empty
        from gossamer.mesh.extensions.connections.worker import Worker

        worker = Worker("restore")  # so that /healthz answers meanwhile
        try:
            await worker.run(restore_if_empty, self._file, self._identity, self._member, options, name, data)
        finally:
            await worker.close()
