"""The control request that lists the schedules of a mesh."""

import asyncio
from contextlib import suppress
from typing import Any

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.control_request import ControlQuery
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.cron import Cron
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.agents.records import Capability
from gossamer.mesh.extensions.agents.time_zones import zone_of
from gossamer.mesh.extensions.records.extension import RecordsExtension
from gossamer.mesh.extensions.records.task_names import SCHEDULES
from gossamer.mesh.extensions.tasks.extension import TasksExtension
from gossamer.mesh.extensions.tasks.journal.wire import id_of
from gossamer.mesh.extensions.tasks.scheduling.schedule_state import Registers, Run
from gossamer.mesh.migrations.shared_schedules import shared_runs

READ_S = 5.0  # for the last runs of all schedules
READ_AT_ONCE = 16


class Schedules(ControlQuery, frozen=True, tag="schedules"):
    """Each schedule with its next time and its last run. One that has run stays listed when no node offers its task.

    ``cron`` is empty then. ``last_state`` is None if that run cannot be read. ``reason`` says why no run begins,
    or is empty. ``is_held_up`` is true if the last run is still open although the next one is due. ``failed_id`` and
    ``error`` describe the latest run that has ended, if it has failed.
    """

    async def answer(self, node: CoreNode) -> Any:
        tasks = TasksExtension.of(node)
        rows = _rows(tasks.context)
        turns = asyncio.Semaphore(READ_AT_ONCE)

        async def read_last_run(row: dict[str, Any]) -> None:
            async with turns:
                with suppress(MeshError):
                    await _describe_runs(tasks, row)

        with suppress(TimeoutError):
            async with asyncio.timeout(READ_S):
                await asyncio.gather(*(read_last_run(row) for row in rows if row["last_id"]))
        return rows


async def _describe_runs(tasks: TasksExtension, row: dict[str, Any]) -> None:
    engine = tasks.engine
    status = await engine.task(row["last_id"]).refresh()
    row["last_state"] = engine.state_of(status)
    if not row["cron"]:
        return
    context = tasks.context
    if not status.is_over or (status.has_undos and status.is_cleaning_up):
        due_ms = _next_ms(row, row["last_ms"])
        row["is_held_up"] = due_ms is not None and due_ms <= context.now_ms()
        if row["is_held_up"] and not row["reason"]:
            cause = engine.reason_of(status, [])
            row["reason"] = f"its run {status.id} has not ended{cause and ': '}{cause}"
    if not status.is_over:
        # A run that takes most of its period to fail would otherwise hardly ever be seen as failed.
        inside = context.private.get(row["namespace"], context)
        previous = Registers(inside, f"{row['namespace']}/{row['name']}/{row['agent']}").last_run("previous")
        if previous is None:
            return
        status = await engine.task(id_of(row["namespace"], row["name"], previous.key)).refresh()
    if status.state in ("failed", "rejected"):
        row["failed_id"] = status.id
        row["error"] = status.error


def _rows(context: Context) -> list[dict[str, Any]]:
    runs: dict[tuple[str, str, str], Run] = {}
    for inside in (context, *context.private.values()):
        runs |= _stored_runs(inside)
    rows: dict[tuple[str, ...], dict[str, Any]] = {}
    offered = set()
    for agent in AgentsExtension.of(context.node).list():
        for offer in agent.tasks:
            own = agent.namespace, offer.name, agent.name
            shared = agent.namespace, offer.name, ""
            offered |= {own, shared}
            if not offer.cron:
                continue
            last = max(filter(None, map(runs.get, (own, shared))), default=None)
            row = rows.setdefault((*own, offer.cron, offer.timezone), _row(agent.namespace, agent.name, offer, last))
            if not agent.stale and agent.node.name not in row["nodes"]:
                row["nodes"].append(agent.node.name)
                row["next_ms"] = row["next_ms"] or _next_ms(row, context.now_ms())
                row["reason"] = _reason(context.private.get(agent.namespace, context)) if offer.quorum else ""
    continued = {(namespace, name, "") for namespace, name, agent_name in runs if agent_name}
    for key in runs.keys() - offered - continued:
        namespace, name, agent_name = key
        if context.rights.may_see(namespace) and context.rights.may_see(namespace, context.id):
            rows[key] = _row(namespace, agent_name, Capability(name), runs[key])
    return [rows[key] for key in sorted(rows)]


def _stored_runs(context: Context) -> dict[tuple[str, str, str], Run]:
    """Return the last run of each schedule, by namespace, name and agent. A ``SharedSchedule`` has no agent."""
    keys = [*context.space(SCHEDULES).live_keys()] if context.has_space(SCHEDULES) else []
    runs = {(*task, ""): run for task, run in shared_runs(context, keys).items()}
    for key in keys:
        match key.split("/"):
            case [namespace, name, agent, "run"] if run := Registers(context, key.removesuffix("/run")).last_run():
                runs[namespace, name, agent] = run
    return runs


def _reason(context: Context) -> str:
    records = context.extension(RecordsExtension).records
    awaited = records.awaited_members() if records.has_electors else []
    return f"it waits for a quorum: {records.members.describe_awaited(awaited)}" if awaited else ""


def _row(namespace: str, agent: str, offer: Capability, last: Run | None) -> dict[str, Any]:
    return {
        "namespace": namespace,
        "name": offer.name,
        "agent": agent,
        "cron": offer.cron,
        "timezone": offer.timezone,
        "nodes": [],
        "next_ms": None,
        "last_ms": None if last is None else last.due_ms,
        "last_id": None if last is None else id_of(namespace, offer.name, last.key),
        "last_state": None,
        "reason": "",
        "is_held_up": False,
        "failed_id": None,
        "error": "",
    }


def _next_ms(row: dict[str, Any], after_ms: int) -> int | None:
    with suppress(ValueError):  # this machine may not know the time zone
        return Cron(row["cron"], zone_of(row["timezone"]), row["name"]).next(after_ms)
    return None
