"""The options of ``--yjs``."""

from __future__ import annotations

from typing import Any

import click

from mesh.cli.input.options import YJS_PREFIX, PathName, ServerOption
from mesh.extensions.observe.cli.web import F

_FILE: dict[str, Any] = {"type": PathName(dir_okay=False), "default": None}
_OPTIONS: dict[str, dict[str, Any]] = {
    "-origin": {"metavar": "URL", "multiple": True, "help": "A site whose pages may open rooms. May be repeated."},
    "-tokens": {**_FILE, "help": "Who may use the rooms: a file with a token a line."},
    "-tls-cert": {**_FILE, "help": "Serve the rooms over TLS, with this certificate (PEM)."},
    "-tls-key": {**_FILE, "help": "Its private key, if that is in another file."},
    "-client-ca": {**_FILE, "help": "Who may use the rooms: all with a certificate from these authorities."},
    "-host": {"metavar": "NAME", "multiple": True, "help": "A further host name of the rooms. May be repeated."},
}


def yjs_options(function: F) -> F:
    for suffix, settings in reversed(_OPTIONS.items()):
        function = click.option(YJS_PREFIX + suffix, cls=ServerOption, servers=("yjs",), **settings)(function)
    return click.option(
        YJS_PREFIX, metavar="HOST:PORT", help="Serve Yjs rooms to y-websocket clients, at ws://HOST:PORT/ROOM."
    )(function)
