"""``gossamer schedules``. Slow imports are deferred, so that help answers at once."""

from pathlib import Path

from gossamer.mesh.cli.input.options import client_of, command, node_options
from gossamer.mesh.cli.output.printer import Output

WAIT_S = 30.0  # the node asks other members


@command()
@node_options
def schedules(data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List scheduled tasks, with their last and next run.

    Times are local. Each JSON object has the keys namespace, name, agent, cron, timezone, nodes, next_ms, last_ms,
    last_id, last_state, reason, is_held_up, failed_id and error. A schedule does not run without nodes, or while it has
    a reason. It is held up by a run that has not ended. The last two keys are set if the latest ended run has failed.
    """
    from gossamer.mesh.extensions.tasks.cli.task_list import local_time

    with client_of(data, mesh) as client:
        rows = client.ask("schedules", wait=WAIT_S)
    cells = [
        {
            "name": f"{row['namespace']}/{row['name']}".removeprefix("default/"),
            "agent": row.get("agent"),
            "schedule": f"{row['cron']} {row['timezone']}".strip(),
            "next": row["next_ms"] and local_time(row["next_ms"]),
            "last": row["last_ms"] and local_time(row["last_ms"]),
            "state": row["last_state"],
            "nodes": ", ".join(row["nodes"]) or "(none offers it)",
            "reason": row.get("reason"),
        }
        for row in rows
    ]
    columns = ["name", "agent", "schedule", "next", "last", "state", "nodes"]
    if any(cell["reason"] for cell in cells):
        columns.append("reason")
    Output(json=as_json).table(cells, columns, full=rows)
