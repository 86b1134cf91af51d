"""``gossamer task``: long work that ends, whatever dies meanwhile. Nothing heavy is imported up here."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from mesh.cli.group import Group
from mesh.cli.options import client_of, node_options
from mesh.cli.output import Output

ENDS = {"completed": 0, "failed": 1, "canceled": 1, "rejected": 1}  # exit codes of a watcher

task = Group(
    name="task",
    help="Long work that is submitted once and ends, whatever dies meanwhile.",
    no_args_is_help=True,
    lazy={},
    sections={"Tasks": ("submit", "list", "show", "watch", "answer", "pause", "resume", "cancel", "retry")},
)
_id = click.argument("id")
_by = click.option("--by", default="", help="Who wants it; the node's name by default.")


@task.command()
@click.argument("name")
@click.argument("value", default="{}")
@click.option("--key", default=None, help="Submitted again under the same key, it is the same task.")
@click.option("--priority", type=click.Choice(("high", "normal", "low")), default="normal", show_default=True)
@click.option("--ttl", type=click.FloatRange(min=0.001), default=None, help="Seconds in which it has to begin.")
@click.option("--version", default=None, help="Only agents with this version of it.")
@click.option("--namespace", default="default", show_default=True, help="Of which agents.")
@click.option("--watch", "is_watched", is_flag=True, help="Show what happens, until it ends.")
@node_options
def submit(
    name: str, value: str, key: str | None, priority: str, ttl: float | None, version: str | None, namespace: str,
    is_watched: bool, data: Path | None, mesh: str | None, as_json: bool,
) -> int:  # fmt: skip
    """Have the task NAME done by an agent that offers it, and print its id.

    VALUE has the arguments by name: gossamer task submit report '{"topic": "tea"}'
    """
    from mesh.cli.values import parse

    out = Output(json=as_json)
    with client_of(data, mesh) as client:
        found = client.ask(
            "task-submit", name=name, arguments=parse(value), key=key, priority=priority, ttl=ttl, version=version,
            namespace=namespace,
        )  # fmt: skip
        out.value(found, found["id"])
        return _watch(client, out, found["id"], 0) if is_watched else 0


@task.command(name="list")
@click.option("--state", default=None, help="Only those in this state.")
@click.option("--version", default=None, help="Only those that began with this version.")
@click.option("--name", default=None, help="Only tasks of this name.")
@node_options
def list_(
    state: str | None, version: str | None, name: str | None, data: Path | None, mesh: str | None, as_json: bool
) -> None:
    """List tasks of all nodes, the newest first."""
    from mesh.cli.output import complain

    with client_of(data, mesh) as client:
        found = client.ask("task-list")
    wanted = {"state": state, "version": version, "name": name}
    rows = [row for row in found["tasks"] if all(each in (None, row[field]) for field, each in wanted.items())]
    shown = [{**row, "progress": f"{row['progress']:.0%}", "about": _about(row)} for row in rows]
    Output(json=as_json).table(shown, ("id", "name", "state", "progress", "node", "about"), full=rows)
    if found["silent"]:
        complain(f"no answer of {', '.join(found['silent'])}", "there may be other tasks that only they know of")


def _about(row: dict[str, Any]) -> str:
    return str(row["error"] or row["question"] or row["text"])


@task.command()
@_id
@node_options
def show(id: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Show all that is known of a task: why it waits, what failed, what came out."""
    from mesh.cli.values import show as text_of

    out = Output(json=as_json)
    with client_of(data, mesh) as client:
        found = client.ask("task-show", id=id)
    if as_json:
        out.value(found)
        return
    for field, value in found.items():
        if field.endswith("_ms") or value in (None, "", [], {}):
            continue
        if field == "attempts":
            value = "; ".join(each["error"] for each in value)
        out.note(f"{field:10} {text_of(value)}", hang=11)


@task.command()
@_id
@click.option("--after", type=click.IntRange(min=0), default=0, help="Only events after this number.")
@node_options
def watch(id: str, after: int, data: Path | None, mesh: str | None, as_json: bool) -> int:
    """Show what happens to a task, from its first event until it ends. Exit 0 if it completed, else 1."""
    with client_of(data, mesh) as client:
        return _watch(client, Output(json=as_json), id, after)


def _watch(client: Any, out: Output, id: str, after: int) -> int:
    from mesh.cli.task_view import TaskView

    state = ""
    with suppress(KeyboardInterrupt), TaskView(out) as view:
        for event in client.stream("task-watch", id=id, after=after):
            state = event["state"]
            view.event(event)
    return ENDS.get(state, 0)


@task.command()
@_id
@click.argument("value")
@click.option("--question", default=None, help="Which one, if it asked several.")
@_by
@node_options
def answer(
    id: str, value: str, question: str | None, by: str, data: Path | None, mesh: str | None, as_json: bool
) -> None:
    """Answer what a task asks: gossamer task answer ID true. The first answer counts."""
    from mesh.cli.values import parse

    with client_of(data, mesh) as client:
        found = client.ask("task-answer", id=id, value=parse(value), question=question, by=by)
    Output(json=as_json).value(found, "answered")


def _add_command(name: str, text: str, done: str) -> None:
    @task.command(name=name, help=text)
    @_id
    @_by
    @node_options
    def send(id: str, by: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
        with client_of(data, mesh) as client:
            found = client.ask("task-wish", id=id, want=name, by=by)
        Output(json=as_json).value(found, done)


_add_command("pause", "Let a task stop at its next step, and stay so.", "it pauses at its next step")
_add_command("resume", "Let a paused task go on.", "it goes on")
_add_command("cancel", "End a task where it stands.", "it is canceled")
_add_command("retry", "Send a failed task again; its finished steps stay.", "it is sent again")
