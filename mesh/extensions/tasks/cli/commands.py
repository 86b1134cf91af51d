"""``gossamer task``: commands for durable tasks. Slow imports are deferred, so that help answers at once."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import closing, redirect_stdout, suppress
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from gossamer.mesh.cli.commands.dangers import dry_run_option, is_dry_run, yes_option
from gossamer.mesh.cli.input.group import Group
from gossamer.mesh.cli.input.options import client_of, join_arguments, node_options
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.cli.process.plugin import with_options
from gossamer.mesh.extensions.agents.cli.files import read_input, value_parameters

if TYPE_CHECKING:
    from gossamer.mesh.extensions.agents.cli.arguments import Reading
    from gossamer.mesh.extensions.tasks.cli.task_list import Filters

ENDS = {"completed": 0, "failed": 1, "canceled": 1, "rejected": 1}  # exit codes of a watcher

task = Group(
    name="task",
    help="Submit and manage durable tasks, which survive crashes.",
    epilog="ID is a task's id, a prefix of it, or its key.",
    no_args_is_help=True,
    sections={
        "Tasks": (
            "submit",
            "list",
            "show",
            "watch",
            "answer",
            "signal",
            "pause",
            "resume",
            "cancel",
            "retry",
            "resolve",
            "check",
        )
    },
)
_id = click.argument("id")
_by = click.option("--by", default="", help="The requester to record. Default: the node's name.")
_ids = click.argument("ids", metavar="[ID]...", nargs=-1)
_FILTERS = (
    click.option("--state", "states", multiple=True, help="Only tasks in this state. May be repeated."),
    click.option("--held", "is_held", is_flag=True, help="Only tasks that are held after a deploy or a restore."),
    click.option("--version", help="Only tasks that began with this version; '' for those without one."),
    click.option("--name", help="Only tasks of this name."),
    click.option("--namespace", help="Only tasks in this namespace."),
    click.option("--key", help="Only tasks that were submitted with this key."),
    click.option("--argument", metavar="TEXT", help="Only tasks with TEXT in an argument."),
    click.option("--since", metavar="TIME", help="Only tasks submitted since: 15m, 2h, 1d, or 2026-01-31."),
)
_MANY = """

Give IDs, or filters, or --all. With the last two it prints how many tasks match, and asks. For many tasks the JSON
lists id, outcome (done, skipped or failed) and text, and the exit code is 1 if the command failed for one.
"""


class Target(NamedTuple):
    """The node that a command asks, and where it prints the answer."""

    data: Path | None
    mesh: str | None
    out: Output

    def connect(self) -> Any:
        return client_of(self.data, self.mesh)

    def ask(self, do: str, /, **fields: Any) -> Any:
        with self.connect() as client:
            return _ask(client, do, **fields)

    def arguments(self) -> list[str]:
        """Return the options with which a suggested command reaches the same node."""
        options = (("--data", self.data), ("--mesh", self.mesh))
        return [word for name, value in options if value for word in (name, str(value))] + join_arguments()


def _target_options(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def run(data: Path | None, mesh: str | None, as_json: bool, **others: Any) -> Any:
        return function(target=Target(data, mesh, Output(json=as_json)), **others)

    return node_options(run)


def _selection_options[F: Callable[..., Any]](function: F) -> F:
    """Add the options of a command that ``_command_many`` can give."""
    every = click.option("--all", "is_all", is_flag=True, help="All tasks to which this applies.")
    return with_options([every, *_FILTERS, yes_option, dry_run_option])(function)


def _filters(*, states: tuple[str, ...], since: str | None, **others: Any) -> Filters:
    from gossamer.mesh.cli.input.times import read_since
    from gossamer.mesh.extensions.tasks.cli.task_list import Filters, read_state

    since_ms = None if since is None else read_since(since)
    return Filters(states=tuple(dict.fromkeys(map(read_state, states))), since_ms=since_ms, **others)


def _is_for_many(ids: tuple[str, ...], selection: dict[str, Any]) -> bool:
    for name in ("name", "namespace", "key", "argument"):
        if selection[name] is not None and not selection[name].strip():  # a variable of the shell that is not set
            raise click.UsageError(f"--{name} is empty. Give it a value, or use --all for all tasks")
    has_selection = any(value not in (None, False, ()) for value in selection.values())
    if ids and (has_selection or is_dry_run()):
        raise click.UsageError("an ID cannot be combined with filters, --all or --dry-run")
    if not ids and not has_selection:
        raise click.UsageError("Missing argument 'ID'. For many tasks give a filter, or --all.")
    return len(ids) != 1


def _command_many(
    want: str, ids: tuple[str, ...], selection: dict[str, Any], by: str, target: Target, **fields: Any
) -> int:
    from gossamer.mesh.extensions.tasks.cli import task_batch

    filters = _filters(**{name: value for name, value in selection.items() if name != "is_all"})
    with target.connect() as client:
        chosen = [*dict.fromkeys(ids)] or task_batch.select(client, want, filters)
        return task_batch.send(client, target.out, want, chosen, by=by, **fields)


def _ask(client: Any, do: str, /, **fields: Any) -> Any:
    from gossamer.mesh.control.machine.connection import TASK_WAIT_S

    return client.ask(do, wait=TASK_WAIT_S, **fields)


@task.command()
@click.argument("name")
@value_parameters
@click.option("--key", default=None, help="Idempotency key: submitting it again returns the same task.")
@click.option("--priority", type=click.Choice(("high", "normal", "low")), default="normal", show_default=True)
@click.option("--ttl", type=click.FloatRange(min=0.001), default=None, help="Seconds within which the task must start.")
@click.option(
    "--at", "--delay", "start", metavar="TIME", multiple=True, help="Earliest start: 90s, 2h, or 2026-01-31T14:00."
)
@click.option("--version", default=None, help="Only agents with this version of the task.")
@click.option("--agent", default=None, help="Only agents with this name.")
@click.option("--namespace", default="default", show_default=True, help="Namespace of the agents.")
@click.option("--watch", "is_watched", is_flag=True, help="Show the task's events until it ends.")
@_target_options
def submit(
    name: str, words: tuple[str, ...], files: tuple[str, ...], key: str | None, priority: str, ttl: float | None,
    start: tuple[str, ...], version: str | None, agent: str | None, namespace: str, is_watched: bool, target: Target,
) -> int:  # fmt: skip
    """Submit the task NAME to an agent that offers it, and print its id.

    \b
    Give the arguments by name, as JSON, in a file, or on standard input:
      gossamer task submit report topic=tea pages=3
      gossamer task submit report '{"topic": "tea", "pages": 3}'
      gossamer task submit report --file arguments.json
      cat arguments.json | gossamer task submit report -

    A task that no agent offers yet is submitted with a warning, and waits for one.
    """
    from gossamer.mesh.cli.input.times import read_start
    from gossamer.mesh.cli.output.values import to_json
    from gossamer.mesh.extensions.agents.cli.offers import Offers

    if len(start) > 1:
        raise click.UsageError("a task has one start time: give --at or --delay, and only once")
    given = read_input(words, files)
    later = read_start(*start) if start else {}
    with target.connect() as client:
        offers = Offers.ask(client, "tasks", namespace)
        chosen = offers.of_agent(agent)
        expected = (chosen if chosen.has(name) else offers).expected(name, version)
        arguments = given.as_arguments(expected, f"the task {name!r}")
        found = _ask(
            client, "task-submit", name=name, arguments=arguments.value, key=key,
            priority=priority, ttl=ttl, version=version, namespace=namespace, agent=agent, **later,
        )  # fmt: skip
        target.out.value(found, found["id"])
        for warning in arguments.warnings:
            complain(*warning)
        if not chosen.has(name, version) and found["state"] not in ENDS:
            named, of = f" named {agent!r}" if agent else "", f" in version {version!r}" if version else ""
            complain(f"no agent{named} offers the task {name!r}{of}, so it waits for one", chosen.remedy(name))
        if arguments.is_guessed:
            complain(
                f"the task's parameter types are not known, so the arguments are {to_json(arguments.value):.200}",
                f"if that is wrong, give them as JSON, and cancel this one: gossamer task cancel {found['id']}",
            )
        if found["copies"] == 1 and not target.out.json:
            complain("only one member has this task on disk", "the task is replicated when other members are reachable")
        return _watch(client, target.out, found["id"], 0) if is_watched else 0


@task.command(name="list")
@click.option("--open", "is_open", is_flag=True, help="Only tasks that have not ended.")
@with_options(_FILTERS)
@click.option(
    "--limit", metavar="N", type=click.IntRange(min=0, max=10**9), default=None,
    help="Only the newest N; 0 for all. Without it a terminal gets 50, and a pipe or --json all.",
)  # fmt: skip
@_target_options
def list_(is_open: bool, limit: int | None, target: Target, **given: Any) -> None:
    """List tasks of all nodes, the newest first, and why they wait."""
    from gossamer.mesh.extensions.tasks.cli import task_list

    if limit is None and not target.out.json and sys.stdout.isatty():
        limit = task_list.TERMINAL_ROWS
    filters = _filters(is_open=is_open, limit=limit or None, **given)
    if is_open and (ended := [each for each in filters.states if each in ENDS]):
        raise click.UsageError(f"a {ended[0]} task has ended, so it is never open: leave out --open or that --state")
    with target.connect() as client:
        task_list.print_tasks(client, target.out, filters)


@task.command()
@_id
@_target_options
def show(id: str, target: Target) -> None:
    """Show the details of a task.

    This is why it waits, the running step with its stack, its result or its last traceback, its timeline, and the tree
    of its children. ID may also be its key.

    It prints at most 60 lines of the timeline and of the tree, and 2,000 characters of a value. The JSON has values of
    up to 16 MiB, and {"$large": BYTES} for larger ones. Its "timeline" lists kind, name, at_ms, duration_ms, outcome,
    node, text, traceback and task. Its "children" lists name, id, task, detached, state and children, which is null
    beyond 200 descendants. "unresolved" names an uncertain `once`. "running" lists kind, name, at_ms, duration_ms and
    stack of up to 32 steps, and is null if the task's node does not answer. "undos" lists name, id, task and state.
    """
    from gossamer.mesh.extensions.tasks.cli.task_details import print_details

    found = target.ask("task-show", id=id, history=True)
    if target.out.json:
        target.out.value(found)
    else:
        print_details(target.out, found, target.arguments())


@task.command()
@_id
@click.option("--after", type=click.IntRange(min=0), default=0, help="Only events after this number.")
@_target_options
def watch(id: str, after: int, target: Target) -> int:
    """Show what happens to a task, from its first event until it ends. Exit 0 if it completed, else 1.

    It prints results and questions whole, up to 256 MiB. Each JSON object has the keys id, seq, state, progress, text,
    epoch, node, value, is_parts and provisional.
    """
    with target.connect() as client:
        return _watch(client, target.out, id, after)


def _watch(client: Any, out: Output, id: str, after: int) -> int:
    from gossamer.mesh.extensions.tasks.cli.task_view import TaskView

    state = ""
    with suppress(KeyboardInterrupt), closing(TaskView(out)) as view:
        for item in client.stream("task-watch", id=id, after=after, reasons=not out.json):
            if "reason" in item:
                view.reason(item["reason"])
            else:
                state = item["state"]
                view.event(item)
    return ENDS.get(state, 0)


@task.command()
@_id
@value_parameters
@click.option("--question", metavar="NAME", default=None, help="The question. Default: the task's very first.")
@_by
@_target_options
def answer(
    id: str, words: tuple[str, ...], files: tuple[str, ...], question: str | None, by: str, target: Target,
) -> None:  # fmt: skip
    """Answer what a task asks: gossamer task answer ID true. The first answer counts.

    An answer with fields can be given as approved=yes note="looks good".

    Each question after a task's first needs --question, so that a repeated answer cannot count for it. Without a
    majority of the task's keepers it fails after 10 s.
    """
    from gossamer.mesh.base.escaping import escape
    from gossamer.mesh.cli.input.spelling import choices
    from gossamer.mesh.control.errors import Misused, Refused
    from gossamer.mesh.extensions.agents.cli.schemas import Expected
    from gossamer.mesh.extensions.tasks.journal.accepted_answers import accepted_answers

    if not words and not files:
        raise click.UsageError("Missing argument 'VALUE'.")
    given = read_input(words, files)
    with target.connect() as client:
        shown = _ask(client, "task-show", id=id)
        questions = shown["questions"]
        asked: dict[str, Any] = next((each for each in questions if question in (None, each["name"], each["text"])), {})
        expected = Expected.of(asked.get("schema"))
        try:
            reading = given.as_answer(expected, f"the question {asked.get('name', question)!r}")
        except Misused as misused:
            if expected.is_known:
                misused.remedy += f"; the question accepts {accepted_answers(asked['schema'])}"
            raise
        name = question and asked.get("name", question)  # the value was read for this question
        try:
            found = _ask(client, "task-answer", id=shown["id"], value=reading.value, question=name, by=by)
        except Refused as refused:
            if questions and not asked:
                refused.remedy = choices(question or "", (each["name"] for each in questions), "open questions")
            raise
    for warning in reading.warnings:
        complain(*warning)
    text = "answered"
    if found["questions"]:
        text += f" {found['answered']!r}; still open: {', '.join(repr(each['name']) for each in found['questions'])}"
    target.out.value(found, escape(text))


@task.command()
@_id
@click.argument("name")
@value_parameters
@click.option("--key", default=None, help="Idempotency key: a repeated name and key counts once.")
@_by
@_target_options
def signal(
    id: str, name: str, words: tuple[str, ...], files: tuple[str, ...], key: str | None, by: str, target: Target
) -> None:
    """Send a signal to a task: gossamer task signal ID shipped A17.

    The task keeps it until it calls ctx.receive(NAME). VALUE is given as for an answer, and is null by default.
    """
    from gossamer.mesh.extensions.agents.cli.arguments import Reading
    from gossamer.mesh.extensions.agents.cli.schemas import Expected

    given = read_input(words, files) if words or files else None
    with target.connect() as client:
        shown = _ask(client, "task-show", id=id)
        awaited = shown["awaited_signals"]
        reading = (
            Reading(None) if given is None else given.as_answer(Expected.of(awaited.get(name)), f"the signal {name!r}")
        )
        others = [] if given is None or name in awaited else given.other_readings()
        found = _ask(
            client, "task-signal", id=shown["id"], name=name, value=reading.value, key=key, by=by, readings=others
        )
    for warning in reading.warnings:
        complain(*warning)
    target.out.value(found, "sent" if name in awaited else "sent; the task does not wait for it yet")


@task.command()
@click.argument("id", required=False)
@click.argument("step", required=False)
@click.option(
    "--result", metavar="VALUE", default=None, help="The step had its effect: continue with this as its result."
)
@click.option("--run-again", is_flag=True, help="The step had no effect: run it again.")
@click.option("--accept", is_flag=True, help="Continue a held task with its recorded results. This needs no STEP.")
@_selection_options
@_by
@_target_options
def resolve(
    id: str | None,
    step: str | None,
    result: str | None,
    run_again: bool,
    accept: bool,
    by: str,
    target: Target,
    **selection: Any,
) -> int:
    """Settle an uncertain `once` of a failed task, or continue a held task.

    STEP began, and has no recorded result. Check first whether it had its effect. `gossamer task show ID` names it.
    VALUE is read as the type that the step returns.

    After --accept, recorded calls keep their outcomes and new ones run, also a `once` that was only renamed. In place
    of ID it takes filters or --all, and then asks before it continues the held tasks that match.
    """
    from gossamer.mesh.extensions.agents.cli.arguments import Reading

    is_for_many = _is_for_many(() if id is None else (id,), selection)
    if accept:
        if result is not None or run_again:
            raise click.UsageError("--accept continues a held task, and takes neither --result nor --run-again")
        if is_for_many:
            return _command_many("accept", (), selection, by, target)
        found = target.ask("task-wish", id=id, want="accept", by=by)
        target.out.value(found, "the task continues with the code that its nodes have")
        return 0
    if is_for_many:
        raise click.UsageError("only --accept applies to many tasks: give ID and STEP")
    if step is None:
        raise click.UsageError("Missing argument 'STEP'. Only --accept needs none.")
    if (result is not None) == run_again:
        raise click.UsageError("give either --result VALUE or --run-again")
    with target.connect() as client:
        reading = Reading(None)
        if result is not None:
            schemas = _ask(client, "task-show", id=id)["result_schemas"]
            reading = read_result(result, schemas.get(step), step)
        found = _ask(client, "task-resolve", id=id, step=step, result=reading.value, run_again=run_again, by=by)
    for warning in reading.warnings:
        complain(*warning)
    target.out.value(found, "the step runs again" if run_again else "the task continues with this result")
    return 0


@task.command(
    help=f"Retry failed tasks, keeping their finished steps.{_MANY}\nA parent retries the children that it needs, so "
    "filters select a child only with --name."
)
@_ids
@click.option("--from-step", metavar="STEP", default=None, help="Also run this step again, and those after it.")
@_selection_options
@_by
@_target_options
def retry(ids: tuple[str, ...], from_step: str | None, by: str, target: Target, **selection: Any) -> int:
    if _is_for_many(ids, selection):
        return _command_many("retry", ids, selection, by, target, from_step=from_step)
    (id,) = ids
    found = target.ask("task-wish", id=id, want="retry", by=by, from_step=from_step)
    if warning := found.pop("warning", ""):
        complain(warning)
    target.out.value(found, "it will be retried")
    return 0


@task.command()
@click.argument("file", type=click.Path(path_type=Path))
@_target_options
def check(file: Path, target: Target) -> int:
    """Replay the open tasks against the code in FILE, before you deploy it.

    It runs no step and writes nothing. Code outside of steps does run, in this process.
    Exit 0 if all tasks fit the code, and 1 if one would or may be held.

    With --data, the node may be stopped. Its directory is then read from a temporary copy, and stays as it is.

    It also exits with 1 if a task would end without a recorded `once` or child. A task "may be held" if that depends on
    the result of a new step, or on `agent.node` outside of steps. One that would only run an added step fits, and is
    listed.
    """
    import asyncio

    from gossamer.mesh.base.errors import MeshError
    from gossamer.mesh.cli.input.own_client import own_client
    from gossamer.mesh.control.errors import ControlError, NoNode
    from gossamer.mesh.control.machine.data_directories import has_node_without_socket, stopped_directory
    from gossamer.mesh.extensions.agents.cli.program import agents_in
    from gossamer.mesh.extensions.tasks.cli import task_check

    # What the application prints must not get into the report.
    with redirect_stdout(sys.stderr):
        agents = agents_in(file)
        try:
            with own_client(target.data, target.mesh) as client:
                report = asyncio.run(task_check.check_open_tasks(client, agents))
        except NoNode as absent:
            directory = None if target.data is None else stopped_directory(target.data, target.mesh, absent)
            if directory is None or not (directory / "state.db").is_file() or has_node_without_socket(directory):
                raise
            try:
                report = asyncio.run(task_check.check_stopped_tasks(directory, agents))
            except (MeshError, OSError) as failed:
                raise ControlError(f"cannot read the tasks in {directory}: {failed}") from None
    return task_check.print_report(target.out, report)


def _add_command(name: str, text: str, done: str, *flags: click.Option) -> None:
    @task.command(name=name, help=text + _MANY, params=list(flags))
    @_ids
    @_selection_options
    @_by
    @_target_options
    def send(ids: tuple[str, ...], by: str, target: Target, **selection: Any) -> int:
        force = selection.pop("force", False)
        if _is_for_many(ids, selection):
            return _command_many(name, ids, selection, by, target, force=force)
        found = target.ask("task-wish", id=ids[0], want=name, by=by, force=force)
        target.out.value(found, done)
        return 0


_add_command("pause", "Pause a task at its next step.", "it pauses at its next step")
_add_command("resume", "Resume a paused task.", "it resumes")
_FORCE = click.Option(["--force"], is_flag=True, help="Skip the task's undos and clean-up, or stop those under way.")
_add_command(
    "cancel", "Cancel a task.", "cancel requested; `gossamer task watch` shows whether it came in time", _FORCE
)


def read_result(text: str, schema: Any, step: str) -> Reading:
    """Read the result of ``step``, whose ``schema`` may be None. Raises ``Misused`` and ``ValueUnreadable``."""
    from gossamer.mesh.control.errors import Misused
    from gossamer.mesh.extensions.agents.cli.arguments import read_option
    from gossamer.mesh.extensions.tasks.journal.values import ValueUnfit, check_answer

    reading = read_option(text, "--result", schema)
    try:
        check_answer(schema, reading.value, remedy="give a value of the type that the step returns")
    except ValueUnfit as wrong:
        raise Misused(f"invalid result for the step {step!r}: {wrong}", "nothing was sent") from None
    return reading
