"""Durable tasks: long work that is submitted once, and finishes although nodes crash.

Each task has a journal (``journal``), which is stored in a replicated log (``store``). One of the log's keepers, the
coordinator, assigns the task to a node (``scheduling``). That node, the owner, calls the task's function and records
the outcome of each step (``execution``). After a crash the next owner replays the function with those outcomes. A
``once`` is a step that runs at most once. A slot is one unit of an agent's concurrency limit. Start with ``engine``.
"""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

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
        # These requests only read.
        "mesh/records/list",
        "mesh/tasks/delayed",
        "mesh/tasks/pending",
        "mesh/tasks/running",
        # They carry reads and writes, and their handlers check each.
        "mesh/records",
        "mesh/tasks/forward",
    ),
)
