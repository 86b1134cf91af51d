"""The control request that lists the schedules of a mesh."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.control_request import ControlQuery
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.cron import Cron, when
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.agents.records import Capability
from gossamer.mesh.extensions.agents.time_zones import zone_of
from gossamer.mesh.extensions.tasks.extension import TasksExtension
from gossamer.mesh.extensions.tasks.journal.wire import id_of
from gossamer.mesh.extensions.tasks.scheduling.schedule import stored_runs

READ_S = 5.0  # for the last runs of all schedules
READ_AT_ONCE = 16


class Schedules(ControlQuery, frozen=True, tag="schedules"):
    """Each schedule with its next time and its last run. One that has run stays listed when no node offers its task.

    ``cron`` is empty then. ``last_state`` is None if that run cannot be read.
    """

    async def answer(self, node: CoreNode) -> Any:
        tasks = TasksExtension.of(node)
        rows = _rows(tasks.context)
        turns = asyncio.Semaphore(READ_AT_ONCE)

        async def read_last_run(row: dict[str, Any]) -> None:
            async with turns:
                with suppress(MeshError):
                    status = await tasks.engine.task(row["last_id"]).refresh()
                    row["last_state"] = tasks.engine.state_of(status)

        with suppress(TimeoutError):
            async with asyncio.timeout(READ_S):
                await asyncio.gather(*(read_last_run(row) for row in rows if row["last_id"]))
        return rows


def _rows(context: Context) -> list[dict[str, Any]]:
    runs: dict[tuple[str, str], int] = {}
    for inside in (context, *context.private.values()):
        runs |= stored_runs(inside)
    rows: dict[tuple[str, ...], dict[str, Any]] = {}
    unscheduled = set()
    for agent in AgentsExtension.of(context.node).list():
        for offer in agent.tasks:
            task = agent.namespace, offer.name
            if not offer.cron:
                unscheduled.add(task)
                continue
            key = (*task, offer.cron, offer.timezone)
            row = rows.setdefault(key, _row(agent.namespace, offer, runs.get(task)))
            if not agent.stale and agent.node.name not in row["nodes"]:
                row["nodes"].append(agent.node.name)
                row["next_ms"] = row["next_ms"] or _next_ms(offer, context.now_ms())
    for namespace, name in runs.keys() - unscheduled - {key[:2] for key in rows}:
        if context.rights.may_see(namespace) and context.rights.may_see(namespace, context.id):
            rows[namespace, name] = _row(namespace, Capability(name), runs[namespace, name])
    return [rows[key] for key in sorted(rows)]


def _row(namespace: str, offer: Capability, last_ms: int | None) -> dict[str, Any]:
    return {
        "namespace": namespace,
        "name": offer.name,
        "cron": offer.cron,
        "timezone": offer.timezone,
        "nodes": [],
        "next_ms": None,
        "last_ms": last_ms,
        "last_id": None if last_ms is None else id_of(namespace, offer.name, when(last_ms)),
        "last_state": None,
    }


def _next_ms(offer: Capability, now_ms: int) -> int | None:
    with suppress(ValueError):  # this machine may not know the time zone
        return Cron(offer.cron, zone_of(offer.timezone), offer.name).next(now_ms)
    return None
