"""``gossamer task check``: replays the open tasks of a mesh against code that is not deployed yet."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from typing import Any

from mesh.base.errors import MeshError
from mesh.base.escaping import escape
from mesh.cli.output.printer import Output, complain
from mesh.client import Client
from mesh.extensions.agents.agent import Agent
from mesh.extensions.agents.task_function import TaskFunction
from mesh.extensions.tasks.api.handle import TaskHandle, source_of
from mesh.extensions.tasks.client import RemoteTasks
from mesh.extensions.tasks.execution.dry_run import FITS, Verdict, dry_run
from mesh.extensions.tasks.journal.entries import Submitted
from mesh.extensions.tasks.journal.errors import UnknownTask
from mesh.extensions.tasks.store.listing import TaskSummary
from mesh.node import Node

AT_ONCE = 32  # tasks that are read and replayed together
WORDS = {"held": "would be held", "unknown": "may be held", "skips": "would end", "fits": "fits"}


async def check_open_tasks(client: Client, agents: Sequence[Agent]) -> dict[str, Any]:
    """Return the report that ``task check --json`` prints."""
    verdicts: dict[str, Verdict] = {}

    async def check_remaining() -> None:
        for summary in remaining:
            if _functions_for(summary, agents) and (verdict := await check_task(client.task(summary.id), agents)):
                verdicts[summary.id] = verdict

    async with client:
        tasks = await RemoteTasks(client._connection, "").list(is_open=True)
        remaining = iter(tasks)
        await asyncio.gather(*(check_remaining() for _ in range(AT_ONCE)))
    rows = [{"id": task.id, "name": task.name, **verdicts[task.id]._asdict()} for task in tasks if task.id in verdicts]
    others = Counter(task.name for task in tasks if task.id not in verdicts)
    return {"tasks": rows, "not_offered": dict(others), "is_complete": tasks.is_complete}


async def check_task(task: TaskHandle, agents: Sequence[Agent]) -> Verdict | None:
    """Judge one task, through a handle that is of no further use. Returns None if none of ``agents`` offers it."""
    try:
        status = await task.refresh()
        functions = _functions_for(status.task, [agent for agent in agents if status.task.agent in (None, agent.name)])
        if not functions:
            return None
        return FITS if status.is_over else await dry_run(functions, status, source_of(task).load, Node)
    except UnknownTask:
        return FITS  # it has ended since it was listed
    except MeshError as error:
        return Verdict("unknown", f"it cannot be read: {error}")


def _functions_for(task: TaskSummary | Submitted, agents: Sequence[Agent]) -> list[TaskFunction]:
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
    if unfit:
        lines.append("keep the old function until they have ended, and give the new one another `version=`")
    out.value(report, "\n".join(map(escape, lines)))
    if not report["is_complete"]:
        complain("not all members have listed their tasks, so some may be unchecked", "see `gossamer members`")
    return 1 if unfit else 0
