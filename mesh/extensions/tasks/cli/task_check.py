"""``gossamer task check``: replays the open tasks of a mesh against code that is not deployed yet."""

import asyncio
from collections import Counter
from collections.abc import Callable, Container, Sequence
from pathlib import Path
from typing import Any

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.escaping import escape
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.client import Client
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.agents.parameters import ArgumentsRefused
from gossamer.mesh.extensions.agents.task_function import TaskFunction, choose
from gossamer.mesh.extensions.tasks.api.handle import TaskHandle, source_of
from gossamer.mesh.extensions.tasks.cli.stopped_tasks import tasks_in
from gossamer.mesh.extensions.tasks.client import RemoteTasks
from gossamer.mesh.extensions.tasks.execution.arguments import read_arguments
from gossamer.mesh.extensions.tasks.execution.dry_run import FITS, Verdict, dry_run
from gossamer.mesh.extensions.tasks.journal.call_records import CallRecords
from gossamer.mesh.extensions.tasks.journal.entries import Submitted, UndoRecorded
from gossamer.mesh.extensions.tasks.journal.errors import UnknownTask
from gossamer.mesh.extensions.tasks.journal.submission import Submission
from gossamer.mesh.extensions.tasks.journal.values import ValueUnfit
from gossamer.mesh.extensions.tasks.store.listing import TaskList, TaskSummary
from gossamer.mesh.node import Node

AT_ONCE = 32  # tasks that are read and replayed together
WORDS = {
    "held": "would be held",
    "unknown": "may be held",
    "skips": "would end",
    "no undo": "could not be undone",
    "fits": "fits",
}


async def check_open_tasks(client: Client, agents: Sequence[Agent]) -> dict[str, Any]:
    """Return the report that ``task check --json`` prints."""
    async with client:
        tasks = await RemoteTasks(client._connection, "").list(is_open=True)
        replaced = {(agent.namespace, agent.name) for agent in agents}
        staying = [agent for agent in client.agents() if (agent.namespace, agent.name) not in replaced]
        elsewhere = {(agent.namespace, offer.name) for agent in staying for offer in agent.tasks}
        return await _report(tasks, client.task, agents, elsewhere)


async def check_stopped_tasks(directory: Path, agents: Sequence[Agent]) -> dict[str, Any]:
    """Like ``check_open_tasks``, for the copies of tasks that a stopped node keeps."""
    async with tasks_in(directory) as engine:
        return await _report(await engine.list(is_open=True), engine.task, agents, ())


async def _report(
    tasks: TaskList,
    handle_of: Callable[[str], TaskHandle],
    agents: Sequence[Agent],
    elsewhere: Container[tuple[str, str]],
) -> dict[str, Any]:
    verdicts: dict[str, Verdict] = {}
    remaining = (task.id for task in tasks if _functions_for(task, agents))

    async def check_remaining() -> None:
        for id in remaining:
            if verdict := await check_task(handle_of(id), agents, elsewhere):
                verdicts[id] = verdict

    await asyncio.gather(*(check_remaining() for _ in range(AT_ONCE)))
    # A task that is being undone has ended, but its current undo is open.
    parents = map(handle_of, sorted({task.parent for task in tasks if task.parent} - verdicts.keys()))
    undoing = [row for parent in parents if (row := await _check_undoing(parent, agents, elsewhere))]
    rows = [{"id": task.id, "name": task.name, **verdicts[task.id]._asdict()} for task in tasks if task.id in verdicts]
    others = Counter(task.name for task in tasks if task.id not in verdicts)
    return {"tasks": rows + undoing, "not_offered": dict(others), "is_complete": tasks.is_complete}


async def check_task(
    task: TaskHandle, agents: Sequence[Agent], elsewhere: Container[tuple[str, str]] = ()
) -> Verdict | None:
    """Judge one task, through a handle that is of no further use. Returns None if none of ``agents`` offers it.

    ``elsewhere`` has the namespace and the name of each task that other agents offer.
    """
    try:
        status = await task.refresh()
        functions = _functions_for(status.task, [agent for agent in agents if status.task.agent in (None, agent.name)])
        if not functions:
            return None
        for undo in status.undos.pending:
            if problem := await _problem_of(undo, task, agents, elsewhere):
                return Verdict("no undo", f"its undo {undo.name!r:.200} {problem}")
        return FITS if status.is_over else await dry_run(functions, status, source_of(task).load, Node)
    except UnknownTask:
        return FITS  # it has ended since it was listed
    except MeshError as error:
        return Verdict("unknown", f"the task cannot be read: {error}")


async def _check_undoing(
    task: TaskHandle, agents: Sequence[Agent], elsewhere: Container[tuple[str, str]]
) -> dict[str, Any] | None:
    verdict = await check_task(task, agents, elsewhere)
    if verdict is None or not task.known.is_undoing:
        return None
    return {"id": task.id, "name": task.known.task.name, **verdict._asdict()}


async def _problem_of(
    undo: UndoRecorded, task: TaskHandle, agents: Sequence[Agent], elsewhere: Container[tuple[str, str]]
) -> str:
    function = choose(_functions_for(Submission(undo.task, undo.namespace), agents), None, has_started=False)
    if function is None:
        return "" if (undo.namespace, undo.task) in elsewhere else f"needs the task {undo.task!r}, which no agent has"
    try:
        read_arguments(function, await source_of(task).load(undo.stored), None, CallRecords())
    except (ArgumentsRefused, ValueUnfit) as refusal:
        return f"has arguments that this code does not accept: {refusal}"
    return ""


def _functions_for(task: TaskSummary | Submitted | Submission, agents: Sequence[Agent]) -> list[TaskFunction]:
    offered = (function for agent in agents if agent.namespace == task.namespace for function in agent.tasks)
    return [function for function in offered if function.name == task.name]


def print_report(out: Output, report: dict[str, Any]) -> int:
    """Print the tasks that may not continue or would run an added step, and return the exit code."""
    rows = report["tasks"]
    unfit = [row for row in rows if row["result"] != "fits"]
    lines = [f"{row['id']} ({row['name']}) {WORDS[row['result']]}: {row['reason']}" for row in rows if row["reason"]]
    lines.append(f"{len(rows) - len(unfit)} of {len(rows)} open tasks fit this code")
    if report["not_offered"]:
        others = ", ".join(f"{name} ({count})" for name, count in report["not_offered"].items())
        lines.append(f"not checked, since this code does not offer them: {others}")
    if any(row["result"] == "no undo" for row in unfit):
        lines.append("keep an undo's name and parameters until they have ended, and give a new one another name")
    if any(row["result"] != "no undo" for row in unfit):
        lines.append("keep the old function until they have ended, and give the new one another `version=`")
        lines.append("if the code is the same, a value is read outside of a step: see `task resolve --accept`")
    out.value(report, "\n".join(map(escape, lines)))
    if not report["is_complete"]:
        complain(
            "not all members have listed their tasks, so some may be unchecked",
            "see `gossamer members`, and check the directory of each stopped one with --data",
        )
    return 1 if unfit else 0
