"""Gives one command to many tasks: those with the given ids, or all that match the filters."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from gossamer.mesh.cli.commands.dangers import announce, is_dry_run
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.control.machine.connection import TASK_WAIT_S
from gossamer.mesh.extensions.tasks.cli.task_list import Filters, fetch

BATCH = 50  # tasks in one request
NAMES_SHOWN = 5
DONE = {"retry": "retried", "cancel": "canceled", "pause": "paused", "resume": "resumed", "accept": "continued"}
RISKS = {"cancel": ", which cannot be undone", "accept": ", and may repeat a `once`"}


def select(client: Any, want: str, filters: Filters) -> list[str]:
    """Return the ids of the matching tasks that can take the command, the oldest first, once a person has agreed."""
    if want == "retry":
        states = filters.states or (() if filters.is_held else ("failed",))
        rows = _without_children(fetch(client, replace(filters, states=states)), filters)
    elif want == "resume":
        rows = [row for row in fetch(client, replace(filters, is_open=True)) if row["pause_requested"]]
    else:
        rows = fetch(client, replace(filters, is_open=True, is_held=filters.is_held or want == "accept"))
    if rows:
        names = Counter(row["name"] for row in rows)
        shown = ", ".join(f"{count} of {name!r}" for name, count in names.most_common(NAMES_SHOWN))
        text = f"{_tasks(len(rows))} would be {DONE[want]} ({shown}{', …' if len(names) > NAMES_SHOWN else ''})"
        announce([text + RISKS.get(want, "")], "this changes each task that matches")
    elif is_dry_run():
        announce([])
    return [row["id"] for row in reversed(rows)]


def _without_children(rows: list[dict[str, Any]], filters: Filters) -> list[dict[str, Any]]:
    """Leave out child tasks: a parent retries those that it needs, and may have handled the failure of the others."""
    ids = {row["id"] for row in rows}
    tops = [row for row in rows if row["parent"] not in ids]
    if filters.name is not None:
        return tops
    roots = [row for row in tops if not row["parent"]]
    if len(roots) < len(tops):
        complain(f"left out: {_tasks(len(tops) - len(roots))} whose parent is not retried", "--name includes them")
    return roots


def send(client: Any, out: Output, want: str, ids: Sequence[str], **fields: Any) -> int:
    """Give the command to each task, and report the outcomes. Return the exit code."""
    outcomes: list[dict[str, str]] = []
    try:
        for first in range(0, len(ids), BATCH):
            batch = ids[first : first + BATCH]
            outcomes += client.ask("task-batch", wait=TASK_WAIT_S, ids=batch, want=want, **fields)
    finally:
        # After Ctrl-C or the loss of the node, the operator still has to know how far it got.
        for row in outcomes:
            if row["text"] and row["outcome"] != "skipped":
                complain(f"{row['id']}: {row['text']}")
        counts = Counter(row["outcome"] for row in outcomes)
        counts["unconfirmed"] = len(ids) - len(outcomes)
        others = [f"{count} {outcome}" for outcome, count in counts.items() if count and outcome != "done"]
        done = _tasks(counts["done"])
        # A running ``once`` finishes first, and its task may then complete.
        summary = f"cancel requested for {done}" if want == "cancel" else f"{done} {DONE[want]}"
        out.value(outcomes, ", ".join([summary, *others]))
    return 1 if counts["failed"] else 0


def _tasks(count: int) -> str:
    return "1 task" if count == 1 else f"{count} tasks"
