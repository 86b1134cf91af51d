"""``gossamer audit``: shows, verifies and exports the audit log of a node."""

from __future__ import annotations

import json
import sys
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, suppress
from datetime import UTC, datetime
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.cli.input.group import Command
from gossamer.mesh.cli.input.options import PathName, add_join_options, client_of, node_options
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.cli.process.plugin import Plugin
from gossamer.mesh.control.errors import ControlError, Misused, NoNode, Refused

if TYPE_CHECKING:
    from gossamer.mesh.cli.process.up_options import UpOptions
    from gossamer.mesh.extensions.audit.chain import AuditEntry, Head

LINE_CHARS_MAX = 1 << 16  # far above any entry
PROBLEMS_MAX = 100
EVENTS_MAX = 100  # more names than a node records
WITNESSES_S = 60.0
IDS = frozenset({"member", "peer", "signer", "key", "origin", "grant"})  # fields that a table abbreviates

audit = click.Group("audit", help="Show, verify and export the audit log of a node.")
audit.command_class = Command
file_argument = click.argument("file", type=PathName(dir_okay=False, allow_dash=True), required=False)


def _from_file(file: Path) -> Iterator[str]:
    from gossamer.crdt.core.decoding import decode_blocks

    try:
        with open(0 if str(file) == "-" else file, "rb") as raw:  # noqa: PTH123 - 0 is standard input
            # An invalid byte is an alteration of its entry, and the entries after it must still be checked.
            blocks = decode_blocks(iter(raw.read1, b""), errors="replace")
            yield from filter(str.strip, _lines(blocks))
    except OSError as failed:
        raise Misused(f"{file}: {failed.strerror}", "name a file from `gossamer audit export`") from None


def _lines(blocks: Iterable[str]) -> Iterator[str]:
    """Split a text at CR and at LF. A very long line is split too, so that it cannot fill the memory."""
    rest = ""
    for block in blocks:
        *lines, rest = (rest + block).replace("\r", "\n").split("\n")
        yield from lines
        if len(rest) >= LINE_CHARS_MAX:
            yield rest
            rest = ""
    yield rest


def _from_node(data: Path | None, mesh: str | None) -> Iterator[bytes]:
    from gossamer.mesh.control.machine.data_directories import stopped_directory
    from gossamer.transport.address import read_join

    with suppress(ValueError):  # ``client_of`` reports it
        addresses, registries = read_join(click.get_current_context().meta.get("gossamer.join") or ())
        if len(addresses) > 1 or registries:  # a client may change to any member then
            raise Misused("each node has its own log", "give --join the address of one node")
    try:
        with client_of(data, mesh) as client:
            yield from chain.from_iterable(client.stream("audit.read"))
    except NoNode as absent:
        if data is None:
            raise
        yield from _from_directory(stopped_directory(data, mesh, absent), absent)


def _from_directory(data: Path, absent: NoNode) -> Iterator[bytes]:
    from gossamer.mesh.core.local_disk import open_directory
    from gossamer.mesh.extensions.audit import log
    from gossamer.mesh.extensions.audit.chain import encode
    from gossamer.transport.base import StorageFault, StorageInUse

    try:
        if (storage := open_directory(data)) is None:
            raise absent
        with closing(storage):
            if (state := log.read_state(storage.get(log.TABLE, log.STATE))) is None:
                raise ControlError(f"the audit log in {data} is missing or damaged", "start the node with --audit")
            yield encode(state[0])
            yield from (line for _, line in storage.scan(log.TABLE, log.ENTRY, log.END))
    except StorageInUse:
        raise ControlError(
            f"the node of {data} is running without a control socket, as a Node inside a program does",
            "stop it first, or replace --data by --join with its address. With invitations, add --invite with one "
            "for the role admin",
        ) from None
    except StorageFault as fault:
        raise ControlError(str(fault)) from None


def _open(file: Path | None, data: Path | None, mesh: str | None) -> tuple[Head, Iterator[str | bytes]]:
    """The head of a log, and the lines of its entries."""
    import msgspec

    from gossamer.mesh.extensions.audit.chain import Head

    lines: Iterator[str | bytes] = _from_node(data, mesh) if file is None else _from_file(file)
    first = next(lines, "")
    try:
        return msgspec.json.decode(first, type=Head), lines
    except msgspec.MsgspecError, ValueError:
        remedy = "the log was altered, or is not from `gossamer audit export`"
        raise ControlError(f"{file or 'the log'} does not begin with the head of an audit log", remedy) from None


def _until_refused(lines: Iterator[str | bytes], reasons: list[str]) -> Iterator[str | bytes]:
    """Yield the lines that the node sends. If it ends with an error, the reason is added to ``reasons``."""
    try:
        yield from lines
    except Refused as refused:
        reasons.append(refused.text)


@audit.command()
@file_argument
@click.option("--event", metavar="TEXT", default="", help="Only events with this in their name, such as denied.")
@click.option("--since", metavar="TIME", help="Only entries since then, such as 2h, 7d or a date.")
@click.option("--limit", type=click.IntRange(1, 10**9), default=200, show_default=True, help="The latest N entries.")
@node_options
def show(file: Path | None, event: str, since: str | None, limit: int, as_json: bool, **node: Any) -> None:
    """List the latest entries of the node's log, or of the export FILE. This does not verify them."""
    from gossamer.mesh.cli.input.spelling import choices
    from gossamer.mesh.cli.input.times import read_since
    from gossamer.mesh.extensions.audit.chain import AuditEntry, read_entry

    since_ms = 0 if since is None else read_since(since)
    latest = deque[AuditEntry](maxlen=limit)
    matching = 0
    unreadable = 0
    events: set[str] = set()
    gaps: list[str] = []
    for entry in map(read_entry, _until_refused(_open(file, **node)[1], gaps)):
        if entry is None:
            unreadable += 1
            continue
        if len(events) < EVENTS_MAX:
            events.add(entry.event)
        if event in entry.event and entry.at_ms >= since_ms:
            matching += 1
            latest.append(entry)
    rows = []
    full = []
    for each in latest:
        time = datetime.fromtimestamp(each.at_ms / 1000, UTC)
        details = " ".join(
            f"{key}={str(value)[:8] if key in IDS else _word(value)}" for key, value in each.fields.items()
        )
        rows.append({"seq": each.seq, "time": f"{time.astimezone():%F %T}", "event": each.event, "details": details})
        full.append({"seq": each.seq, "at_ms": each.at_ms, "event": each.event, "fields": each.fields})
    Output(json=as_json).table(rows, ("seq", "time", "event", "details"), full=full)
    if event and not matching and not gaps and not any(event in each for each in events):
        complain(f"no event of this log has {event!r} in its name", choices(event, sorted(events), "events"))
    if matching > limit:
        complain(f"these are the latest {limit} of {matching} entries", "raise --limit to see more")
    if unreadable:
        complain(f"{unreadable} of the entries cannot be read", "run `gossamer audit verify`")
    if gaps:
        raise ControlError(gaps[0])


def _word(value: str | int) -> str:
    """Format a field's value, in quotes if it could be mistaken for further fields."""
    return json.dumps(value, ensure_ascii=False) if {*str(value)} & {*' ="'} else str(value)


@audit.command()
@file_argument
@node_options
def verify(file: Path | None, as_json: bool, **node: Any) -> int:
    """Check the node's log, or the export FILE. Exit code 1: it was altered, or is incomplete.

    The log is also compared with the heads that other members hold of it, if a node is running. Restores are
    listed, since they shorten it.
    """
    from gossamer.mesh.extensions.audit.chain import problems, read_entry
    from gossamer.transport.identity import ED25519

    before = None if file else _witnessed(None, **node)  # first, since the log of a running node may grow meanwhile
    head, lines = _open(file, **node)
    heads, silent = before or _witnessed(head.node, node["data"] if file else None, node["mesh"]) or ([], [])
    latest = max((each.last for _, each in heads), default=0)
    heads = [each for each in heads if head.first <= each[1].last and (file is None or each[1].last <= head.last)]
    gaps = list[str]()
    restores: list[AuditEntry] = []
    entries = _noting_restores(map(read_entry, _until_refused(lines, gaps)), restores)
    found = [*islice(problems(ED25519, head, entries, heads), PROBLEMS_MAX), *gaps]
    witnesses = {name: each.last for name, each in heads}
    report = [*found]
    if not found:
        report.append(f"ok: entries {head.first} to {head.last} are complete, and signed by {head.node}")
        report += [f"{name} confirms them up to entry {last}" for name, last in witnesses.items()]
        if latest > head.last:
            report.append(f"members have seen entries up to {latest}, which this export does not have")
        if not witnesses:
            report.append("no other member has confirmed them: the holder of that key could have rewritten them")
    for entry in restores:
        time = datetime.fromtimestamp(entry.at_ms / 1000, UTC)
        report.append(f"entry {entry.seq}: the node started from a restored backup at {time:%Y-%m-%d %H:%M:%S} UTC")
    if restores and found:
        report.append(
            "a restore loses the entries since its backup, so members have seen a longer or another history. It "
            "explains no other finding. Check that this restore was intended"
        )
    if silent:
        report.append(f"no answer from {', '.join(silent)}")
    result = {"ok": not found, "node": head.node, "first": head.first, "last": head.last, "problems": found}
    result["restores"] = [{"seq": entry.seq, "at_ms": entry.at_ms} for entry in restores]
    Output(json=as_json).value({**result, "witnesses": witnesses, "silent": silent}, "\n".join(map(escape, report)))
    return 1 if found else 0


def _noting_restores(entries: Iterator[AuditEntry | None], restores: list[AuditEntry]) -> Iterator[AuditEntry | None]:
    for entry in entries:
        if entry is not None and entry.event == "node.restored" and len(restores) < PROBLEMS_MAX:
            restores.append(entry)
        yield entry


def _witnessed(of: str | None, data: Path | None, mesh: str | None) -> tuple[list[tuple[str, Head]], list[str]] | None:
    """The heads that members hold, and the silent members. None if no running node can collect them."""
    import msgspec

    from gossamer.mesh.extensions.audit.chain import Head

    try:
        with client_of(data, mesh, is_any=of is not None) as client:
            answer = client.ask("audit.heads", wait=WITNESSES_S, of=of)
    except NoNode, Refused:
        return None
    return msgspec.convert(answer["heads"], list[tuple[str, Head]]), answer["silent"]


@audit.command()
@node_options
def export(data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Print the whole log as JSON lines, with hashes and signatures."""
    import re

    for line in _from_node(data, mesh):  # as ASCII, which no terminal obeys and no code page changes
        text = re.sub(r"[^ -~]", lambda found: json.dumps(found[0])[1:-1], line.decode(errors="replace"))
        sys.stdout.write(text + "\n")


# Each node has a log of its own, so without --join the user has to choose one.
add_join_options(audit)


class AuditPlugin(Plugin):
    """The options of ``gossamer up``."""

    section = "Audit log"
    options = (
        click.option(
            "--audit/--no-audit",
            default=None,
            envvar="GOSSAMER_AUDIT",
            help="Keep an audit log. Default: with an invitation or --allow-exec.",
        ),
    )

    def configure(self, options: UpOptions, given: Mapping[str, Any]) -> UpOptions:
        from dataclasses import replace

        if given["audit"] is None:
            return options
        config = options.settings["node"]
        config = replace(config, audit=replace(config.audit, enabled=given["audit"]))
        return replace(options, settings={**options.settings, "node": config})
