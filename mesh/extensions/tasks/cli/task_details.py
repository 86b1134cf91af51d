"""Prints a task for ``gossamer task show``, with the commands that it waits for."""

from __future__ import annotations

import shlex
from typing import Any

from mesh.base.escaping import escape
from mesh.cli.output.printer import Output
from mesh.cli.output.values import show_lines
from mesh.extensions.tasks.cli.task_history import duration, print_history

PROVISIONAL = "only a minority of the task's keepers has this end; it may change when the others are reached"
VALUE_CHARS_MAX = 2000  # of a value: about one screen
STACKS_MAX = 3  # of running steps; --json prints all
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
            if value == task.get("error"):
                continue
        if field in ("error", "attempts"):
            value = value.replace(RETRY_IN_PYTHON, "")
        elif field == "state" and task.get("provisional"):
            value = f"{value} (provisional: {PROVISIONAL})"
        elif field == "queued_signals":
            field = "signals"
            value = "not received yet: " + ", ".join(f"{name!r} ({count})" for name, count in value.items())
        elif field == "pause_requested":
            if not value or task["state"] == "paused":
                continue
            field, value = "pause", "requested"
        _print_field(out, field, value)

    print_history(out, task)
    _print_running(out, task)

    def suggest(verb: str, *words: str) -> None:
        out.note(" " * INDENT + escape(shlex.join(["gossamer", "task", verb, task["id"], *words, *options])))

    for question in open_questions(task):
        _print_field(out, "question", question.get("text", question["name"]))
        if question["data"] is not None:
            _print_field(out, "data", question["data"])
        suggest("answer", "VALUE", "--question", question["name"])
    for name in task.get("awaited_signals", ()):
        _print_field(out, "signal", f"it waits for {name!r}")
        suggest("signal", name, "VALUE")
    for step in task.get("unresolved", ()):
        _print_field(out, "unresolved", f"{step!r} began and has no result. Check whether it had its effect, then:")
        suggest("resolve", step, "--result", "VALUE")
        suggest("resolve", step, "--run-again")


def _print_running(out: Output, task: dict[str, Any]) -> None:
    running = task.get("running", [])
    if running is None:
        text = f"not known, since {task['node']} does not report it. It may be blocked"
        _print_field(out, "running", text)
    for number, step in enumerate(running or ()):
        text = "code outside of steps"
        if step["name"]:
            text = f"the {step['kind']} {step['name']!r}, for {duration(step['duration_ms'])}"
        stack = step["stack"] if number < STACKS_MAX else ""
        _print_field(out, "running", f"{text}\n{stack}".rstrip())


def open_questions(task: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the open questions in an answer to ``task-show``."""
    only = [] if task["question"] is None else [{"name": task["question"], "data": task["data"]}]
    return list(task.get("questions", only))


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
