"""``gossamer task list``: reads its filters, applies them, and prints the table."""

import sys
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from datetime import datetime
from typing import Any, get_args

import click

from gossamer.mesh.cli.input.spelling import choices, nearest
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.control.machine.connection import TASK_WAIT_S
from gossamer.mesh.extensions.tasks.journal.head import State

TERMINAL_ROWS = 50  # about one screen; programs that read a pipe or JSON get all rows
TERMINAL_ID_CHARS = 10  # commands take the beginning of an id; among a million tasks this one is unique enough
COLUMNS = ("id", "name", "state", "progress", "node", "submitted", "about")
OTHER_WORDS = {  # for states, in Celery, Temporal and everyday use
    "running": "processing", "started": "processing", "active": "processing", "queued": "pending",
    "waiting": "waiting_input", "sleeping": "scheduled", "done": "completed", "finished": "completed",
    "success": "completed", "succeeded": "completed", "failure": "failed", "error": "failed", "revoked": "canceled",
}  # fmt: skip


def read_state(typed: str, offered: Sequence[str] = get_args(State)) -> str:
    """Return the state with this name, in any case. Raises ``BadParameter``, which suggests one of ``offered``."""
    state = typed.lower().replace("-", "_").replace("cancelled", "canceled")
    if state in get_args(State):
        return state
    remedy = choices(OTHER_WORDS.get(state, state), offered, "states")
    raise click.BadParameter(f"unknown state {typed!r}; {remedy}", param_hint="--state")


@dataclass(frozen=True, slots=True, kw_only=True)
class Filters:
    """Which tasks to list. None and no states mean all."""

    states: tuple[str, ...] = ()
    is_open: bool = False
    is_held: bool = False
    key: str | None = None
    argument: str | None = None
    name: str | None = None
    namespace: str | None = None
    version: str | None = None
    since_ms: int | None = None
    limit: int | None = None

    @property
    def requests(self) -> list[dict[str, Any]]:
        """The fields of one "task-list" for each state. A node cannot filter by version, so it must not truncate the
        list before that."""
        limit = self.limit if self.version is None else None
        fields = asdict(self) | {"limit": limit, "searches_all": self.limit is None}
        del fields["states"], fields["version"]
        return [{**fields, "state": state} for state in self.states or (None,)]

    def apply(self, *answers: dict[str, Any]) -> tuple[list[dict[str, Any]], bool]:
        """Return the rows to show, and whether the limit left some out."""
        newest = {row["id"]: row for found in answers for row in found["tasks"]}
        rows = [row for row in newest.values() if self.version in (None, row["version"] or "")]
        rows.sort(key=lambda row: -row["at_ms"])
        shown = rows[: self.limit]
        return shown, len(shown) < len(rows) or any(found.get("has_more") for found in answers)


def print_tasks(client: Any, out: Output, filters: Filters) -> None:
    """Print the table, and on standard error why it may be incomplete."""
    rows, answers, has_more = _ask(client, filters)
    out.table([_cells(row) for row in rows], COLUMNS, full=rows)
    if has_more:
        complain(f"the list is incomplete: it has only the newest {len(rows)}", "raise --limit; --limit 0 lists all")
    _warn_of_gaps(answers)
    if filters.name is not None and not rows:
        names = {name for agent in client.ask("agents") for name in agent["tasks"]}
        if filters.name not in names and (meant := nearest(filters.name, sorted(names))):
            complain(f"no agent offers the task {filters.name!r}", f"did you mean {meant!r}?")


def fetch(client: Any, filters: Filters) -> list[dict[str, Any]]:
    """Return the rows, and print on standard error why they may be incomplete."""
    rows, answers, _ = _ask(client, filters)
    _warn_of_gaps(answers)
    return rows


def _ask(client: Any, filters: Filters) -> tuple[list[dict[str, Any]], list[dict[str, Any]], bool]:
    answers = [client.ask("task-list", wait=TASK_WAIT_S, **each) for each in filters.requests]
    rows, has_more = filters.apply(*answers)
    return rows, answers, has_more


def _warn_of_gaps(answers: list[dict[str, Any]]) -> None:
    if silent := dict.fromkeys(name for found in answers for name in found["silent"]):
        complain(
            f"the list may be incomplete: no answer from {', '.join(silent)}",
            "there may be other tasks that only they know of",
        )
    if searched := max(found.get("searched") or 0 for found in answers):
        complain(f"only the arguments of the newest {searched} tasks were searched", "--limit 0 searches all")


def local_time(at_ms: int) -> str:
    """A time for a table: short on a terminal, and one word for programs."""
    try:
        moment = datetime.fromtimestamp(at_ms // 1000)
    except ValueError, OverflowError, OSError:  # a clock was far off
        return "?"
    return f"{moment:%b %d %H:%M}" if sys.stdout.isatty() else moment.isoformat()


def _cells(row: dict[str, Any]) -> dict[str, Any]:
    id = row["id"][:TERMINAL_ID_CHARS] if sys.stdout.isatty() else row["id"]
    submitted = local_time(row["at_ms"])
    return {**row, "id": id, "progress": f"{row['progress']:.0%}", "submitted": submitted, "about": _about(row)}


def _about(row: dict[str, Any]) -> str:
    reason = row.get("reason", "").partition(". ")[0]  # `task show` has the remedy
    question = None if row.get("held") else row["question"]
    text = "; ".join(filter(None, (row.get("text"), reason)))
    first, _, rest = str(row["error"] or question or text).strip().partition("\n")
    about = f"{first.rstrip()} …" if rest else first
    return f"(provisional) {about}".rstrip() if row.get("provisional") else about
