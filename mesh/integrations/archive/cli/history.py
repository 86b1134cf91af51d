"""``gossamer history``: finished tasks, calls and mirrored keys from the archive."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from gossamer.mesh.cli.input.options import client_of, command, node_options
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.cli.process.plugin import Plugin

if TYPE_CHECKING:
    from gossamer.mesh.cli.process.up_options import UpOptions

TERMINAL_ROWS, TERMINAL_ID_CHARS = 50, 10  # as in ``task list``
CELL_CHARS_MAX = 100
SAMPLE_ROWS = 200  # the newest keys, whose spaces are suggested for a misspelt one
COLUMNS = {
    "task": ("id", "name", "state", "node", "ended", "took", "about"),
    "event": ("seq", "time", "state", "node", "took", "about"),
    "call": ("id", "name", "state", "caller", "node", "ended", "took", "about"),
    "key": ("key", "state", "time", "about"),
}

Ask = Callable[..., dict[str, Any]]


@command("history")
@click.argument("id", default="")
@click.option("--state", "states", multiple=True, help="Only completed, failed, canceled or rejected. May be repeated.")
@click.option("--name", default=None, help="Only tasks or calls of this name.")
@click.option("--since", metavar="TIME", default=None, help="Only those that ended since: 15m, 7d, or 2026-01-31.")
@click.option(
    "--limit",
    metavar="N",
    type=click.IntRange(min=0, max=10**9),
    default=None,
    help="Only the newest N; 0 for all. Without it a terminal gets 50, and a pipe or --json all.",
)
@click.option("--calls", is_flag=True, help="List agent calls instead of tasks. ID is then a trace id.")
@click.option("--mirror", metavar="SPACE", default=None, help="List the keys of a mirrored space instead of tasks.")
@click.option("--archive", metavar="URL", default=None, help="Read this database or file directly, without a node.")
@node_options
def history(
    id: str, states: tuple[str, ...], name: str | None, since: str | None, limit: int | None, calls: bool,
    mirror: str | None, archive: str | None, data: Path | None, mesh: str | None, as_json: bool,
) -> int:  # fmt: skip
    """List finished tasks from the archive, the newest first.

    With an ID, or its beginning, show that task with its result and events. Exit 1 if it is not there.
    """
    from gossamer.mesh.cli.input.times import read_since
    from gossamer.mesh.extensions.tasks.cli.task_list import read_state
    from gossamer.mesh.integrations.archive.history import STATES, checked_query
    from gossamer.mesh.integrations.archive.interface import valid_time

    if mirror is not None and (calls or name is not None):
        raise click.UsageError("--mirror cannot be combined with --calls or --name")
    kind = "key" if mirror is not None else "call" if calls else "task"
    filters: dict[str, Any] = {
        "kind": kind,
        "id": id,
        "name": name if mirror is None else mirror,
        "states": (states or ("present",)) if kind == "key" else [read_state(each, STATES[kind]) for each in states],
        "since_ms": 0 if since is None else valid_time(read_since(since)),
    }
    try:
        checked_query(0, **filters)
    except ValueError as wrong:
        hint = ". `gossamer task list` has the tasks that have not ended" if kind == "task" and states else ""
        raise click.UsageError(f"{wrong}{hint}") from None
    if limit is None and not as_json and sys.stdout.isatty():
        limit = TERMINAL_ROWS
    out, silent = Output(json=as_json), dict[str, None]()
    with _source(archive, data, mesh) as ask:
        rows, last = _read(ask, filters, limit or None, silent)
        absence = None if rows or silent else _absence(ask, kind, mirror, is_database=archive is not None)
        if kind == "task" and id and len({each["id"] for each in rows}) == 1:
            events, _ = _read(ask, {"kind": "event", "id": rows[0]["id"]}, None, silent)
            for row in rows:  # a key that is used again gives the same id
                own = [each for each in events if each["row_id"].startswith(f"{row['row_id']}/")]
                row["events"] = sorted(own, key=lambda each: each["seq"])
    if rows and "events" in rows[0] and not as_json:
        for row in rows:
            _print_task(out, row)
    else:
        out.table([*map(_cells, rows)], COLUMNS[kind], full=rows)
    if last["next"]:
        complain(f"the list is incomplete: it has only the newest {len(rows)}", "raise --limit; --limit 0 lists all")
    if silent:
        complain(f"the list may be incomplete: no answer from {', '.join(silent)}", "try again when they respond")
    elif not archive and not last["archives"]:
        complain("no member keeps an archive", "start one with a data directory, or with --archive URL")
    elif absence:
        complain(*absence)
    if id and not rows:
        complain(f"the archive has no such {kind}: {id!r}", "`gossamer task show` has the tasks that have not ended")
        return 1
    return 0


def _absence(ask: Ask, kind: str, space: str | None, *, is_database: bool) -> tuple[str, str] | None:
    """Why a list is empty, and the remedy, unless the filters are the cause."""
    from gossamer.mesh.cli.input.spelling import choices

    def has_rows(kind: str, name: str | None = None) -> bool:
        return bool(ask(kind=kind, name=name, limit=1)["rows"])

    if has_rows(kind, space):
        return None
    if is_database and not any(map(has_rows, ("task", "call", "key"))):
        return "this archive is empty or does not exist", "compare the database and prefix= with the URL of the nodes"
    if space is not None:
        spaces = sorted({each["space"] for each in ask(kind="key", limit=SAMPLE_ROWS)["rows"]})
        remedy = choices(space, spaces, "spaces with recent rows") if spaces else "start a node with --mirror SPACE"
        return f"the archive has no mirror of the space {space!r}", remedy
    return ("the archive has no calls", "start the nodes with --archive-calls") if kind == "call" else None


@contextmanager
def _source(archive: str | None, data: Path | None, mesh: str | None) -> Iterator[Ask]:
    """What answers the request "history": a node, or the database itself."""
    from gossamer.mesh.control.errors import ControlError
    from gossamer.mesh.control.machine.connection import TASK_WAIT_S

    if archive is None:
        with client_of(data, mesh) as client:
            yield lambda **fields: client.ask("history", wait=TASK_WAIT_S, **fields)
        return
    import asyncio
    from urllib.parse import quote

    from gossamer.mesh.base.adapter_errors import AdapterError, InvalidUrl
    from gossamer.mesh.integrations.archive.control import as_answer
    from gossamer.mesh.integrations.archive.drivers import DRIVERS
    from gossamer.mesh.integrations.archive.history import checked_query
    from gossamer.mesh.integrations.archive.reader import read_archive

    ctx = click.get_current_context()
    if ctx.meta.get("gossamer.join") or ctx.get_parameter_source("data") is ParameterSource.COMMANDLINE:
        raise click.UsageError("--archive does not use a node, so it cannot be combined with --data or --join")
    try:
        is_file = "://" not in archive and Path(archive).is_file()
        url = DRIVERS.parse(f"sqlite:///{quote(archive)}" if is_file else archive)
        yield lambda **fields: as_answer(asyncio.run(read_archive(url, checked_query(0, **fields))))
    except InvalidUrl as wrong:
        raise click.BadParameter(str(wrong), param_hint="--archive") from None
    except AdapterError as failed:
        raise ControlError(f"the archive cannot be read: {failed.reason}", failed.remedy) from None


def _read(
    ask: Ask, filters: dict[str, Any], limit: int | None, silent: dict[str, None]
) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """The rows, and the last answer. Members that did not answer are added to ``silent``."""
    from gossamer.mesh.integrations.archive.control import ROWS_MAX

    rows, before = list[dict[str, Any]](), None
    while True:
        answer = ask(**filters, before=before, limit=ROWS_MAX if limit is None else min(ROWS_MAX, limit - len(rows)))
        rows += answer["rows"]
        silent |= dict.fromkeys(answer["silent"])
        if (before := answer["next"]) is None or len(rows) == limit:
            return rows, answer


def _print_task(out: Output, task: dict[str, Any]) -> None:
    from gossamer.mesh.cli.output.values import show, show_lines, to_json

    cells = _cells(task)
    lines = {name: show(task[name]) for name in ("id", "name", "namespace", "state", "node", "parent") if task[name]}
    lines |= {"ended": cells["ended"], "took": cells["took"], "arguments": to_json(task["arguments"])}
    lines |= {"result": to_json(task["result"])} if task["state"] == "completed" else {"error": show(task["error"])}
    for name, text in lines.items():
        out.note(f"{name:10} {text}")
    out.note("")
    out.table([*map(_cells, task["events"])], COLUMNS["event"])
    if task["omitted_entries"]:
        out.note(f"({task['omitted_entries']} later entries of its journal were not archived)")
    if task["traceback"]:
        out.note(f"\n{show_lines(task['traceback'].rstrip())}")
    out.note("")


def _cells(row: dict[str, Any]) -> dict[str, Any]:
    """A row of a table. Its time is local: short on a terminal, and one word for programs."""
    from gossamer.mesh.cli.output.values import to_json
    from gossamer.mesh.extensions.tasks.cli.task_details import duration

    is_terminal = sys.stdout.isatty()
    try:
        moment = datetime.fromtimestamp(row["ended_ms" if "ended_ms" in row else "at_ms"] // 1000)
        time = f"{moment:%b %d %H:%M:%S}" if is_terminal else moment.isoformat()
    except ValueError, OverflowError, OSError:  # a clock was far off
        time = "?"
    took_ms = max(0, row["ended_ms"] - row["submitted_ms"]) if "submitted_ms" in row else row.get("duration_ms")
    value = row.get("result", row.get("value"))
    words = row.get("error") or row.get("question") or row.get("text"), None if value is None else to_json(value)
    about = " ".join(filter(None, words)).strip().partition("\n")[0]
    return {
        **row,
        "id": row.get("id", "")[: TERMINAL_ID_CHARS if is_terminal else None],
        "time": time,
        "ended": time,
        "took": duration(None if took_ms is None else round(took_ms)).replace(" ", ""),
        "about": about if len(about) <= CELL_CHARS_MAX else f"{about[:CELL_CHARS_MAX]}…",
    }


class ArchivePlugin(Plugin):
    """The options of ``gossamer up``."""

    section = "Archive"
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
        click.option("--archive-bodies", is_flag=True, help="Like --archive-calls, with arguments and results."),
        click.option(
            "--mirror", metavar="SPACE", multiple=True, help="Copy this space to the archive. May be repeated."
        ),
    )

    def configure(self, options: UpOptions, given: Mapping[str, Any]) -> UpOptions:
        calls = "bodies" if given["archive_bodies"] else given["archive_calls"]
        return options.with_arguments(archive=given["archive"], archive_calls=calls, mirror=given["mirror"])
