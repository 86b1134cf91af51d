"""The options of ``--yjs``."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any

import click

from gossamer.mesh.cli.input.options import PathName, ServerOption
from gossamer.mesh.cli.process.plugin import Plugin

if TYPE_CHECKING:
    from pathlib import Path

    from gossamer.mesh.cli.process.up_options import UpOptions
    from gossamer.mesh.node import Node


_FILE: dict[str, Any] = {"type": PathName(dir_okay=False), "default": None}
_OPTIONS: dict[str, dict[str, Any]] = {
    "-origin": {"metavar": "URL", "multiple": True, "help": "A site whose pages may open rooms. May be repeated."},
    "-tokens": {**_FILE, "help": "File of tokens for Yjs clients, one per line."},
    "-tls-cert": {**_FILE, "help": "Serve the rooms over TLS, with this certificate (PEM)."},
    "-tls-key": {**_FILE, "help": "The TLS private key, if in a separate file."},
    "-client-ca": {**_FILE, "help": "Authenticate Yjs clients with certificates signed by these CAs."},
    "-host": {"metavar": "NAME", "multiple": True, "help": "An extra host name for the Yjs server. May be repeated."},
}


class YjsPlugin(Plugin):
    section = "Yjs rooms"
    options = (
        click.option(
            "--yjs", metavar="HOST:PORT", help="Serve Yjs rooms to y-websocket clients, at ws://HOST:PORT/ROOM."
        ),
        *(
            click.option(f"--yjs{suffix}", cls=ServerOption, servers=("yjs",), **settings)
            for suffix, settings in _OPTIONS.items()
        ),
    )

    def configure(self, options: UpOptions, given: Mapping[str, Any]) -> UpOptions:
        from gossamer.mesh.integrations.yjs.cli.rooms import YjsOptions

        self._rooms = YjsOptions.read(given)
        self._limits = options.settings["yjs"]
        return options

    def check(self, options: UpOptions, name: str, data: Path) -> None:
        from gossamer.mesh.integrations.yjs.cli.rooms import prepare_rooms

        prepare_rooms(self._rooms, self._limits)

    async def prepare(self, until_exit: AsyncExitStack) -> None:
        from gossamer.mesh.integrations.yjs.cli.rooms import prepare_rooms

        self._open = prepare_rooms(self._rooms, self._limits)

    async def serve(self, node: Node, until_stop: AsyncExitStack) -> dict[str, str]:
        url = await until_stop.enter_async_context(self._open(node))
        return {"yjs": url} if url else {}
