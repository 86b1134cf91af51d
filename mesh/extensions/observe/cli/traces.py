"""``gossamer trace``: one trace as a tree, or a list of the latest ones."""

from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import click

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.cli.input.options import client_of, command, node_options
from gossamer.mesh.cli.output.printer import Output, complain

BAR_CHARS = 24
NAME_CHARS_MAX = 60  # a longer line moves its own columns only
LEVELS_MAX = 20  # deeper spans are not indented further
INCOMPLETE = "spans may be missing: members keep only a limited number, and lose them when they stop"


@command()
@click.argument("id", required=False)
@click.option("--failed", is_flag=True, help="Without ID: list only traces in which something failed.")
@click.option(
    "--limit", type=click.IntRange(1, 200), default=20, show_default=True, help="Without ID: the number of traces."
)
@node_options
def trace(id: str | None, failed: bool, limit: int, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Show the path of a call or task through all nodes.

    ID is the id of a trace or of a task, or a W3C traceparent. Without it, the latest traces are listed. The spans come
    from the members, so no collector is needed.
    """
    if id is not None and (failed or not id.strip()):
        raise click.UsageError("--failed and ID cannot be combined" if failed else "ID is empty")
    out = Output(json=as_json)
    with client_of(data, mesh) as client:
        answer = client.ask("traces", limit=limit, failed=failed) if id is None else client.ask("trace", id=id)
    if id is None:
        out.table([*map(_row, answer["traces"])], ("trace", "began", "took", "node", "name", "error"), answer)
    else:
        out.value(answer, "\n".join(tree_lines(answer)))
    if answer["missing"] and not as_json:
        complain(f"no spans from {', '.join(answer['missing'])}: down, slow, or in a private namespace")
    if (answer.get("incomplete") or failed or answer.get("traces") == []) and not as_json:
        complain(INCOMPLETE, "for failed tasks see gossamer task list --state failed" if failed else "")


def _row(span: dict[str, Any]) -> dict[str, Any]:
    took = _duration(span["end_ns"] - span["start_ns"])
    return {**span, "trace": span["trace_id"], "began": _time(span["start_ns"]), "took": took}


def tree_lines(answer: dict[str, Any]) -> Iterator[str]:
    """A heading, and a line for each span: its place in the tree, node, duration, place in time, and error."""
    import msgspec

    from gossamer.mesh.base.span_tree import OPEN, TASK_ID, SpanRecord, walk

    rows = [*walk(msgspec.convert(answer["spans"], list[SpanRecord]))]
    began = min(each.start_ns for _, each in rows)
    whole = max(1, max(each.end_ns for _, each in rows) - began)
    names = [_branch(path) + escape(each.name) for path, each in rows]
    width = min(NAME_CHARS_MAX, max(map(len, names)))
    node_width = max(len(escape(each.node)) for _, each in rows)
    yield f"trace {answer['trace_id']}, {_time(began)}, {_duration(whole)}"
    for name, (_, each) in zip(names, rows, strict=True):
        attributes = each.attributes
        took = max(0, each.end_ns - each.start_ns)
        before = min(BAR_CHARS - 1, (each.start_ns - began) * BAR_CHARS // whole)
        bar = ("·" * before + "█" * max(1, round(took * BAR_CHARS / whole))).ljust(BAR_CHARS, "·")[:BAR_CHARS]
        state = attributes.get("gossamer.task.state")
        notes = (
            state and f"{attributes.get(TASK_ID, '')} {state}",
            not state and OPEN in attributes and "running",
            "gossamer.cancelled" in attributes and "cancelled",
            "gossamer.calls_left_out" in attributes and "only some of its calls are shown",
            attributes.get("gossamer.cause"),
            each.error and f"error: {each.error}",
        )
        note = escape(", ".join(str(each) for each in notes if each))
        yield f"{name:{width}}  {escape(each.node):{node_width}}  {_duration(took):>8}  {bar}  {note}".rstrip()


def _branch(path: tuple[bool, ...]) -> str:
    above = "".join("   " if is_last else "│  " for is_last in path[:-1][:LEVELS_MAX])
    return above + ("" if not path else "└─ " if path[-1] else "├─ ")


def _duration(ns: int) -> str:
    units = (("d", 86_400e9), ("h", 3600e9), ("min", 60e9), ("s", 1e9))
    unit, size = next((each for each in units if ns >= each[1]), ("ms", 1e6))
    return f"{ns / size:.1f} {unit}"


def _time(ns: int) -> str:
    return f"{datetime.fromtimestamp(ns / 1e9):%Y-%m-%d %H:%M:%S}"
