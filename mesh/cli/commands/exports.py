"""``gossamer export`` and ``gossamer import``. Slow imports are deferred, so that help answers at once."""

from __future__ import annotations

import codecs
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, Unpack

import click
from click.core import ParameterSource

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.cli.commands.state import WriteOptions, confirmation_of, level_of
from gossamer.mesh.cli.input.options import PathName, client_of, command, node_options, space_option, write_options
from gossamer.mesh.cli.input.takeovers import across_takeovers
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.cli.output.progress import ProgressLine
from gossamer.mesh.cli.output.values import ascii_json
from gossamer.mesh.control.errors import ControlError, Misused, NoNode, Refused
from gossamer.transport.system.console import keeps_unicode

if TYPE_CHECKING:
    from gossamer.crdt import Document

KEYS_SHOWN = 20


@command()
@space_option
@node_options
@across_takeovers
def export(space: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Print a space with its types, as JSON for `import`.

    With --data it also reads the directory of a stopped node. That changes no file, and uses no network.
    """
    try:
        client = client_of(data, mesh)
    except NoNode as absent:
        _export_stopped(absent, data, mesh, space)
        return
    with client:
        _print_export(client.stream("export", space=space, progress=True))


def _print_export(items: Iterable[bytes | dict[str, Any]]) -> None:
    """Print an export. ``items`` are the chunks of its text, with progress reports between them."""
    with closing(ProgressLine(unit="entries")) as progress:
        _print_json(_without_reports(items, progress))


def _without_reports(items: Iterable[bytes | dict[str, Any]], progress: ProgressLine) -> Iterator[bytes]:
    shows_progress = not sys.stdout.isatty()  # else the line would be mixed with the text
    for item in items:
        if isinstance(item, bytes):
            yield item
        elif "warning" in item:
            complain(item["warning"])
        elif shows_progress:
            progress(item["stage"], item["done"], item["total"])


def _print_json(parts: Iterable[bytes]) -> None:
    if not keeps_unicode(sys.stdout):
        parts = (ascii_json(text).encode() for text in codecs.iterdecode(parts, "utf-8"))
    sys.stdout.buffer.writelines(parts)


def _export_stopped(absent: NoNode, data: Path | None, mesh: str | None, space: str) -> None:
    from gossamer.mesh.cli.input.stopped_space import directory_instead, stopped_space

    directory = directory_instead(absent, data, mesh)
    in_use = ControlError(
        f"the node of {directory} is running without a control socket, as a Node inside a program does",
        "stop it first, or replace --data by --join with its address",
    )
    with stopped_space(directory, space, in_use=in_use) as stored:
        _print_export(_exported(stored.document, space))


def _exported(doc: Document, space: str) -> Iterator[bytes | dict[str, Any]]:
    """Yield the export of a stopped node, as the items that a running node would send."""
    from gossamer.crdt.export.capture import Capture
    from gossamer.crdt.export.encoder import encode

    capture = Capture(doc)
    for part in encode(capture, space):
        yield part.encode()
        yield {"stage": "exporting", "done": min(capture.done, capture.total), "total": capture.total}


@command("import")
@click.argument("file", type=PathName(exists=True, dir_okay=False, allow_dash=True))
@click.option("--dry-run", is_flag=True, help="Only print what would change.")
@write_options
def import_(file: Path, dry_run: bool, **done: Unpack[WriteOptions]) -> None:
    """Make a space equal to the export in FILE, on all members.

    Keys, nested entries and records that FILE lacks are named first, and then deleted. A damaged file changes nothing.
    FILE may be - for standard input. The space is the one that FILE names, unless you give --space.
    A file that names none needs --space.

    The JSON has the keys space, added, changed, deleted, losses, conflicts, durable and confirmed.
    """
    from gossamer.mesh.control.requests.export_requests import EXPORT_BYTES_MAX
    from gossamer.mesh.control.session import PART_BYTES

    name = "standard input" if str(file) == "-" else str(file)
    fields = {"space": done["space"], "dry_run": dry_run, "confirm": confirmation_of(done), "timeout": done["timeout"]}
    size = 0 if str(file) == "-" else file.stat().st_size  # the size of a pipe is unknown
    if size > EXPORT_BYTES_MAX:
        raise Misused(f"{name}: an export must be at most {EXPORT_BYTES_MAX >> 30} GiB", "nothing was changed")
    with click.open_file(str(file), "rb") as source, client_of(done["data"], done["mesh"]) as client:
        beginning = source.read(PART_BYTES)
        is_whole = len(beginning) < PART_BYTES
        if not is_whole:  # a smaller file is checked at once, and the error names the place
            _require_object(beginning)
        if click.get_current_context().get_parameter_source("space") is ParameterSource.DEFAULT:
            fields["space"] = _named_space(name, beginning, is_whole=is_whole)
        parts = chain([beginning], iter(partial(source.read, PART_BYTES), b""))
        try:
            losses, restored = _import(client, parts, size, fields)
        except Refused as refused:
            if refused.kind != "InvalidValue":
                raise
            raise Misused(f"{name}: {refused.text}", "nothing was changed") from None
    confirmed = None if dry_run else level_of(done)
    report = {**restored, "losses": losses, "durable": not dry_run, "confirmed": confirmed}
    heading = "" if restored["space"] == done["space"] else f"space: {escape(restored['space'])}\n"
    Output(json=done["as_json"]).value(report, heading + _summary(report, dry_run))
    for path in restored["conflicts"]:
        complain(f"{'/'.join(map(str, path))} has concurrent values in the export", "a node can write only the first")


for _option in import_.params:
    if isinstance(_option, click.Option) and _option.name == "space":
        _option.show_default = "the one that FILE names"


def _named_space(name: str, beginning: bytes, *, is_whole: bool) -> str:
    """The space that the file ``name`` is an export of. There is no default, since an import deletes what it lacks."""
    from gossamer.crdt import InvalidValue
    from gossamer.crdt.export.decoder import decode, space_named_in

    if space := space_named_in(beginning):
        return space
    if is_whole:
        try:
            decode(beginning)  # --space would not help a file that is no export
        except InvalidValue as wrong:
            raise Misused(f"{name}: {wrong}", "nothing was changed") from None
    raise Misused(
        f"{name} names no space at its beginning; nothing was changed",
        "give the space that it should replace, such as --space main",
    )


def _import(client: Any, parts: Iterable[bytes], size: int, fields: dict[str, Any]) -> tuple[list[str], dict[str, Any]]:
    """Upload the export. Return what it deletes, and what it has restored."""
    outcome: dict[str, Any] = {}
    with closing(ProgressLine()) as in_bytes, closing(ProgressLine(unit="entries")) as in_entries:
        for answer in client.exchange("import-file", _with_progress(parts, size, in_bytes), **fields):
            if answer.get("stage") == "checking":
                in_bytes(answer["stage"], answer["done"], answer["total"])
                continue
            in_bytes.close()
            if "stage" in answer:
                in_entries(answer["stage"], answer["done"], answer["total"])
                continue
            in_entries.close()
            _warn(answer.get("losses", []), fields["dry_run"])
            outcome |= answer
    for warning in outcome["warnings"]:
        complain(warning)
    return outcome["losses"], outcome["restored"]


def _with_progress(parts: Iterable[bytes], size: int, progress: ProgressLine) -> Iterator[bytes]:
    sent = 0
    for part in parts:
        yield part
        sent += len(part)
        progress("sending", min(sent, size), size)


def _require_object(beginning: bytes) -> None:
    """Refuse a wrong file before the node has to receive it."""
    from gossamer.crdt.core.decoding import decode_text

    text = decode_text(beginning, errors="replace").lstrip(" \t\r\n")  # it may end inside a character
    if text and not text.startswith("{"):
        raise Misused(
            "not an export: it must begin with {; nothing was changed",
            "use a file written by `gossamer export`. For a backup, use `gossamer restore`",
        )


def _warn(losses: list[str], dry_run: bool) -> None:
    if losses and not dry_run:
        complain(f"warning: this deletes {', '.join(losses)}")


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
