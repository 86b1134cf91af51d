"""``gossamer locks``, ``schedules`` and ``routes``. Slow imports are deferred, so that help answers at once."""

from __future__ import annotations

from pathlib import Path

import click

from mesh.base.escaping import escape
from mesh.cli.input.options import client_of, command, node_options
from mesh.cli.output.printer import Output, complain

WAIT_S = 30.0  # the node asks other members


@command()
@click.argument("prefix", default="")
@node_options
def locks(prefix: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List the locks and leaders that are held.

    PREFIX selects by the beginning of the name. Each JSON object has the keys kind, name, holder, token and waiters.
    """
    with client_of(data, mesh) as client:
        found = client.ask("locks", wait=WAIT_S, prefix=prefix)
    cells = [{**row, "waiters": ", ".join(row["waiters"])} for row in found["locks"]]
    Output(json=as_json).table(cells, ("kind", "name", "holder", "token", "waiters"), full=found["locks"])
    if found["has_more"]:
        complain("the list is incomplete", "give the beginning of a name")


@command()
@node_options
def schedules(data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List scheduled tasks, with their last and next run.

    Times are local. Each JSON object has the keys namespace, name, cron, timezone, nodes, next_ms, last_ms, last_id and
    last_state. A schedule without nodes does not run.
    """
    from mesh.extensions.tasks.cli.task_list import local_time

    with client_of(data, mesh) as client:
        rows = client.ask("schedules", wait=WAIT_S)
    cells = [
        {
            "name": f"{row['namespace']}/{row['name']}".removeprefix("default/"),
            "schedule": f"{row['cron']} {row['timezone']}".strip(),
            "next": row["next_ms"] and local_time(row["next_ms"]),
            "last": row["last_ms"] and local_time(row["last_ms"]),
            "state": row["last_state"],
            "nodes": ", ".join(row["nodes"]) or "(none offers it)",
        }
        for row in rows
    ]
    Output(json=as_json).table(cells, ("name", "schedule", "next", "last", "state", "nodes"), full=rows)


@command()
@click.option("--dismiss", metavar="ROUTE", default=None, help="Forget this stopped route. A part of its name will do.")
@node_options
def routes(dismiss: str | None, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List the routes of all bridges, also failed ones.

    A route is running, blocked or stopped. A blocked one continues by itself. One that has failed, or whose node has
    crashed, is listed as stopped until it runs again or is dismissed. Its figures are up to 10 s old.

    Each JSON object has the keys route, node, state, problem, remedy, failed_ms, lag and counts.
    """
    out = Output(json=as_json)
    with client_of(data, mesh) as client:
        if dismiss is not None:
            name = client.ask("route-dismiss", route=dismiss)
            out.value({"dismissed": name}, f"dismissed: {escape(name)}")
            return
        rows = client.ask("routes")
    cells = [{**row["counts"], **row} for row in rows]
    out.table(cells, ("route", "state", "node", "lag", "delivered", "rejected", "lost"), full=rows)
    for row in rows:
        if row["problem"] and not as_json:
            complain(f"{row['route']}: {row['problem']}", row["remedy"])
