"""``gossamer export`` and ``gossamer import``. Slow imports are deferred, so that help answers at once."""

from __future__ import annotations

import codecs
import sys
from collections.abc import Iterable
from functools import partial
from itertools import tee
from pathlib import Path
from typing import Any, Unpack

import click
from click.core import ParameterSource

from mesh.base.escaping import escape
from mesh.cli.commands.state import Done
from mesh.cli.input.options import PathName, client_of, command, node_options, space_option, write_options
from mesh.cli.output.printer import Output, complain
from mesh.cli.output.values import ascii_json
from mesh.control.errors import ControlError, Misused, NoNode, Refused
from mesh.transport.system.console import keeps_unicode

IMPORT_WAIT_S = 86_400.0  # for a file of any size
KEYS_SHOWN = 20


@command()
@space_option
@node_options
def export(space: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Print a space with its types, as JSON for `import`.

    With --data it also reads the directory of a stopped node. That changes no file, and uses no network.
    """
    from mesh.control.data_directories import stopped_directory

    try:
        client = client_of(data, mesh)
    except NoNode as absent:
        if data is None:
            raise NoNode(absent.text, f"{absent.remedy}; --data also reads a stopped node") from None
        _export_directory(stopped_directory(data, mesh, absent), space)
        return
    with client:
        _print_json(client.stream("export", space=space))


def _print_json(parts: Iterable[bytes]) -> None:
    if not keeps_unicode(sys.stdout):
        parts = (ascii_json(text).encode() for text in codecs.iterdecode(parts, "utf-8"))
    sys.stdout.buffer.writelines(parts)


def _export_directory(directory: Path, space: str) -> None:
    from crdt.export.capture import capture
    from crdt.export.encoder import encode
    from mesh.base.errors import MeshError
    from mesh.core.stopped_node import read_space
    from mesh.transport.base import StorageInUse

    try:
        stored = read_space(directory, space)
        if stored is None:
            raise NoNode(f"{directory} is no data directory", "give --data the folder that has state.db")
        text = encode(capture(stored.document)._replace(space=space))
    except StorageInUse:
        raise ControlError(
            f"the node of {directory} is running without a control socket, as a Node inside a program does",
            "stop it first, or replace --data by --join with its address",
        ) from None
    except MeshError as failed:
        raise ControlError(str(failed)) from None
    _print_json([text.encode()])
    if not stored.is_whole:
        raise ControlError(
            f"{directory} has damaged records, so this export may be incomplete",
            "prefer another copy: an import deletes what the export lacks",
        )


@command("import")
@click.argument("file", type=PathName(exists=True, dir_okay=False, allow_dash=True))
@click.option("--dry-run", is_flag=True, help="Only print what would change.")
@write_options
def import_(file: Path, dry_run: bool, **done: Unpack[Done]) -> None:
    """Make a space equal to the export in FILE, on all members.

    Keys, nested entries and records that FILE lacks are named first, and then deleted. A damaged file changes nothing.
    FILE may be - for standard input. Without --space, it is the space that FILE names, or else main.

    The JSON has the keys space, added, changed, deleted, losses, conflicts, durable and confirmed.
    """
    from mesh.control.session import PART_BYTES

    fields = {"space": done["space"], "dry_run": dry_run, "confirm": done["confirm"], "timeout": done["timeout"]}
    if click.get_current_context().get_parameter_source("space") is ParameterSource.DEFAULT:
        del fields["space"]
    with click.open_file(str(file), "rb") as source, client_of(done["data"], done["mesh"]) as client:
        previewed, parts = tee(iter(partial(source.read, PART_BYTES), b""))  # a pipe can be read only once
        try:
            losses = client.upload("import", previewed, wait=IMPORT_WAIT_S, preview=True, **fields)
            if losses and not dry_run:
                complain(f"warning: this deletes {', '.join(losses)}")
            restored = client.upload("import", parts, wait=IMPORT_WAIT_S, **fields)
        except Refused as refused:
            if refused.kind != "InvalidValue":
                raise
            name = "standard input" if str(file) == "-" else file
            raise Misused(f"{name}: {refused.text}", "nothing was changed") from None
    confirmed = None if dry_run else done["confirm"]
    report = {**restored, "losses": losses, "durable": not dry_run, "confirmed": confirmed}
    heading = "" if restored["space"] == done["space"] else f"space: {escape(restored['space'])}\n"
    Output(json=done["as_json"]).value(report, heading + _summary(report, dry_run))
    for path in restored["conflicts"]:
        complain(f"{'/'.join(map(str, path))} has concurrent values in the export", "a node can write only the first")


def _summary(restored: dict[str, Any], dry_run: bool) -> str:
    lines = []
    for change in ("added", "changed", "deleted"):
        if dry_run and change == "deleted" and restored["losses"]:
            lines.append(f"would be deleted: {escape(', '.join(restored['losses']))}")
        elif keys := restored[change]:
            more = f" and {len(keys) - KEYS_SHOWN} more" if len(keys) > KEYS_SHOWN else ""
            label = f"would be {change}" if dry_run else change
            lines.append(f"{label}: {escape(', '.join(keys[:KEYS_SHOWN]))}{more}")
    return "\n".join(lines) or "nothing to change"
