"""Tasks: long work that is submitted once, and finishes although nodes crash."""

from mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("audit", "storage", "blobs", "records", "agents", "consensus"),
    commands=(
        CommandEntry("task", "cli.commands:task", "Agents and tasks", reach="any member"),
        CommandEntry("schedules", "cli.schedules:schedules", "Agents and tasks", reach="any member"),
        CommandEntry(
            "top",
            "cli.top:top",
            "Agents and tasks",
            reach="any member",
            summary="Show nodes, agents and tasks, live.",
        ),
    ),
    entry_points={"remote": "cli.remote:REMOTE", "trace": "traces:find_trace", "spans": "traces:recorded_spans"},
    errors=("journal.errors",),
    spaces=("mesh.schedules",),
    reader_requests=(
        # They change nothing.
        "mesh/records/list",
        "mesh/tasks/delayed",
        "mesh/tasks/pending",
        "mesh/tasks/running",
        # They carry reads and writes, and their handlers check each.
        "mesh/records",
        "mesh/tasks/forward",
    ),
)
