"""Prints a task for ``gossamer task show``: its fields, timeline and children, and the commands that it waits for."""

import shlex
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime
from typing import Any

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.cli.output.printer import Output
from gossamer.mesh.cli.output.values import show_lines

PROVISIONAL = "only a minority of the task's keepers has this outcome; it may change when the others reconnect"
VALUE_CHARS_MAX = 2000  # length of a value: about one screen
LINES_MAX = 60  # lines of the timeline, and of the tree; --json prints all
TEXT_CHARS_MAX = 100
STACKS_MAX = 3  # stacks of running steps; --json prints all
INDENT = 11
RETRY_IN_PYTHON = "; `await task.retry()` sends it again"  # each failed child adds it to the error of its parent

_VALUES = ("arguments", "data", "result")
_SHOWN_APART = (
    "question",
    "data",
    "questions",
    "provisional",
    "unresolved",
    "result_schemas",
    "awaited_signals",
    "held",
    "can_retry",
    "cleaning_up",
    "undos",
    "running",
    "timeline",
    "children",
)


def print_details(out: Output, task: dict[str, Any], options: list[str]) -> None:
    """Print a task. ``options`` select the node in the suggested commands."""
    for field, value in task.items():
        if field.endswith("_ms") or field in _SHOWN_APART or value in (None, "", [], {}):
            continue
        if field == "attempts":
            value = "; ".join(each["error"] for each in value)
            if value == task["error"]:
                continue
        if field in ("error", "attempts"):
            value = value.replace(RETRY_IN_PYTHON, "")
        elif field == "state" and task["provisional"]:
            value = f"{value} (provisional: {PROVISIONAL})"
        elif field == "queued_signals":
            field = "signals"
            value = "not received yet: " + ", ".join(f"{name!r} ({count})" for name, count in value.items())
        elif field in ("pause_requested", "cancel_requested"):
            if not value or (field, task["state"]) == ("pause_requested", "paused"):
                continue
            field, value = field.split("_")
        _print_field(out, field, value)

    print_history(out, task)
    _print_undos(out, task)
    _print_running(out, task)

    def suggest(verb: str, *words: str) -> None:
        out.note(" " * INDENT + escape(shlex.join(["gossamer", "task", verb, task["id"], *words, *options])))

    for question in task["questions"]:
        _print_field(out, "question", question["text"])
        if question["data"] is not None:
            _print_field(out, "data", question["data"])
        suggest("answer", "VALUE", "--question", question["name"])
    for name in task["awaited_signals"]:
        _print_field(out, "signal", f"it waits for {name!r}")
        suggest("signal", name, "VALUE")
    for step in task["unresolved"]:
        _print_field(out, "unresolved", f"{step!r} began and has no result. Check whether it had its effect, then:")
        suggest("resolve", step, "--result", "VALUE")
        suggest("resolve", step, "--run-again")


def _print_undos(out: Output, task: dict[str, Any]) -> None:
    undos = task["undos"]
    if undos and task["state"] != "completed":
        out.table([{**undo, "undo": undo["name"]} for undo in undos[:LINES_MAX]], ("undo", "task", "id", "state"))
        out.note(f"({len(undos) - LINES_MAX} more; --json prints all)" if len(undos) > LINES_MAX else "")


def _print_running(out: Output, task: dict[str, Any]) -> None:
    running = task["running"]
    if running is None:
        text = f"not known, since {task['node']} does not report it. It may be blocked"
        _print_field(out, "running", text)
    for number, step in enumerate(running or ()):
        text = "code outside of steps"
        if step["name"]:
            text = f"the {step['kind']} {step['name']!r}, for {duration(step['duration_ms'])}"
        stack = step["stack"] if number < STACKS_MAX else ""
        _print_field(out, "running", f"{text}\n{stack}".rstrip())


def _print_field(out: Output, field: str, value: Any) -> None:
    out.note(f"{field:{INDENT}}{_shortened(value) if field in _VALUES else show_lines(value)}", hang=INDENT)


def _shortened(value: Any) -> str:
    match value:
        case {"$large": int(size)} if len(value) == 1:
            return f"({size:,} bytes, too large to show here)"
    text = show_lines(value)
    if len(text) <= VALUE_CHARS_MAX:
        return text
    return f"{text[:VALUE_CHARS_MAX]}… ({len(text):,} characters; --json prints all)"


def print_history(out: Output, task: dict[str, Any]) -> None:
    timeline = task["timeline"]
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
    """Format the timeline in local time. The date is shown where it changes."""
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
