"""Prints what a task has done, for ``gossamer task show``: its timeline, its children and its last traceback."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime
from typing import Any

from mesh.base.escaping import escape
from mesh.cli.output.printer import Output
from mesh.cli.output.values import show_lines

LINES_MAX = 60  # of the timeline, and of the tree; --json prints all
TEXT_CHARS_MAX = 100


def print_history(out: Output, task: dict[str, Any]) -> None:
    timeline = task.get("timeline", [])
    if not timeline:
        return
    shown = timeline if len(timeline) <= LINES_MAX else timeline[:1] + timeline[1 - LINES_MAX :]
    out.note("")
    out.table([*_rows(shown)], ("time", "took", "what", "outcome", "node", "about"))
    if len(shown) < len(timeline):
        out.note(f"({len(timeline) - len(shown)} lines after the first are left out; --json prints all)")
    if lines := [*_branches(task["children"], "")]:
        out.note(f"\n{escape(task['name'])}")
        for each in lines[:LINES_MAX]:
            out.note(each)
        if len(lines) > LINES_MAX:
            out.note(f"({len(lines) - LINES_MAX} more; --json prints all)")
    failure = next((each for each in reversed(timeline) if each["traceback"]), None)
    if failure is not None and task["state"] != "completed":
        out.note(f"\nlast failure{f' in {escape(repr(name))}' if (name := failure['name']) else ''}:")
        out.note(show_lines(failure["traceback"].rstrip()))
    out.note("")


def _rows(timeline: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Times are local. The date is shown where it changes."""
    day = None
    for each in timeline:
        time = ""
        with suppress(TypeError, ValueError, OverflowError, OSError):  # none, or a clock was far off
            moment = datetime.fromtimestamp(each["at_ms"] / 1000)
            time = f"{'' if moment.date() == day else moment.date()!s:10} {moment.time().isoformat('milliseconds')}"
            day = moment.date()
        text = each["text"].strip().partition("\n")[0]
        yield {
            "time": time, "took": duration(each["duration_ms"]), "what": f"{each['kind']} {each['name']}".strip(),
            "outcome": each["outcome"], "node": each["node"],
            "about": text if len(text) <= TEXT_CHARS_MAX else f"{text[:TEXT_CHARS_MAX]}…",
        }  # fmt: skip


def duration(ms: int | None) -> str:
    if ms is None:
        return ""
    for unit, size in (("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1000)):
        if ms >= size:
            return f"{ms / size:.1f} {unit}"
    return f"{ms} ms"


def _branches(children: list[dict[str, Any]] | None, indent: str) -> Iterator[str]:
    for number, child in enumerate(children or (), 1):
        is_last = number == len(children or ())
        words: tuple[Any, ...]
        words = child["name"], f"({child['task']})", child["id"], child["state"], child["detached"] and "detached"
        if child.get("held"):
            words += ("(held)",)
        if child["children"] is None:
            words += ("[not read: it may have children]",)
        yield f"{indent}{'└─' if is_last else '├─'} {escape(' '.join(filter(None, words)))}"
        yield from _branches(child["children"], indent + ("   " if is_last else "│  "))
