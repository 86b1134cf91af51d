"""``gossamer task``: commands for durable tasks. Slow imports are deferred, so that help answers at once."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any, get_args

import click

from mesh.cli.group import Group
from mesh.cli.options import client_of, node_options
from mesh.cli.output import Output, complain

ENDS = {"completed": 0, "failed": 1, "canceled": 1, "rejected": 1}  # exit codes of a watcher

task = Group(
    name="task",
    help="Long work that is submitted once and ends, whatever dies meanwhile.",
    no_args_is_help=True,
    lazy={},
    sections={"Tasks": ("submit", "list", "show", "watch", "answer", "pause", "resume", "cancel", "retry", "resolve")},
)
_id = click.argument("id")
_by = click.option("--by", default="", help="Who wants it; the node's name by default.")


def _ask(client: Any, do: str, /, **fields: Any) -> Any:
    from mesh.control.connection import TASK_WAIT_S

    return client.ask(do, wait=TASK_WAIT_S, **fields)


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
        found = _ask(
            client, "task-submit", name=name, arguments=parse(value), key=key, priority=priority, ttl=ttl,
            version=version, namespace=namespace,
        )  # fmt: skip
        out.value(found, found["id"])
        if found.get("copies") == 1 and not as_json:
            complain("only one member has this task on disk", "it is copied when other members are reached")
        return _watch(client, out, found["id"], 0) if is_watched else 0


@task.command(name="list")
@click.option("--state", default=None, help="Only those in this state.")
@click.option("--version", default=None, help="Only those that began with this version; '' for those without one.")
@click.option("--name", default=None, help="Only tasks of this name.")
@node_options
def list_(
    state: str | None, version: str | None, name: str | None, data: Path | None, mesh: str | None, as_json: bool
) -> None:
    """List tasks of all nodes, the newest first."""
    from mesh.tasks.status import State

    if state not in (None, *get_args(State)):
        raise click.BadParameter(f"{state!r} is none of {', '.join(get_args(State))}", param_hint="--state")
    with client_of(data, mesh) as client:
        found = _ask(client, "task-list")
    wanted = {"state": state, "version": version, "name": name}
    rows = [row for row in found["tasks"] if all(each in (None, row[field] or "") for field, each in wanted.items())]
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
    from mesh.cli.task_details import print_details

    out = Output(json=as_json)
    with client_of(data, mesh) as client:
        found = _ask(client, "task-show", id=id)
    if as_json:
        out.value(found)
    else:
        print_details(out, found, _node_arguments(data, mesh))


def _node_arguments(data: Path | None, mesh: str | None) -> list[str]:
    """The options with which a suggested command reaches the same node."""
    return [word for name, each in (("--data", data), ("--mesh", mesh)) if each for word in (name, str(each))]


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
        for item in client.stream("task-watch", id=id, after=after, reasons=not out.json):
            if "reason" in item:
                view.reason(item["reason"])
            else:
                state = item["state"]
                view.event(item)
    return ENDS.get(state, 0)


@task.command()
@_id
@click.argument("value")
@click.option("--question", metavar="NAME", default=None, help="Which one, if several are open; by default the first.")
@_by
@node_options
def answer(
    id: str, value: str, question: str | None, by: str, data: Path | None, mesh: str | None, as_json: bool
) -> None:
    """Answer what a task asks: gossamer task answer ID true. The first answer counts."""
    from mesh.cli.values import escape, parse

    with client_of(data, mesh) as client:
        found = _ask(client, "task-answer", id=id, value=parse(value), question=question, by=by)
    text = "answered"
    if found.get("questions"):
        text += f" {found['answered']!r}; still open: {', '.join(repr(each['name']) for each in found['questions'])}"
    Output(json=as_json).value(found, escape(text))


@task.command()
@_id
@click.argument("step")
@click.option("--result", metavar="VALUE", default=None, help="It had its effect: continue with this as its result.")
@click.option("--run-again", is_flag=True, help="It had no effect: run it again.")
@_by
@node_options
def resolve(
    id: str, step: str, result: str | None, run_again: bool, by: str, data: Path | None, mesh: str | None, as_json: bool
) -> None:
    """Settle an uncertain `once` of a failed task, and let the task continue.

    STEP began, and has no recorded result. Check first whether it had its effect. `gossamer task show ID` names it.
    VALUE must have the type that the step returns.
    """
    from mesh.cli.values import parse

    if (result is not None) == run_again:
        raise click.UsageError("give either --result VALUE or --run-again")
    value = None if result is None else parse(result)
    with client_of(data, mesh) as client:
        found = _ask(client, "task-resolve", id=id, step=step, result=value, run_again=run_again, by=by)
    Output(json=as_json).value(found, "the step runs again" if run_again else "the task continues with this result")


def _add_command(name: str, text: str, done: str) -> None:
    @task.command(name=name, help=text)
    @_id
    @_by
    @node_options
    def send(id: str, by: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
        with client_of(data, mesh) as client:
            found = _ask(client, "task-wish", id=id, want=name, by=by)
        Output(json=as_json).value(found, done)


_add_command("pause", "Let a task stop at its next step, and stay so.", "it pauses at its next step")
_add_command("resume", "Let a paused task go on.", "it goes on")
_add_command("cancel", "End a task where it stands.", "it is canceled")
_add_command("retry", "Send a failed task again; its finished steps stay.", "it is sent again")
