"""What operators see of a mesh: metrics, traces and the live page."""

from mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("http", "blobs", "consensus", "tasks", "gateway"),
    commands=(
        CommandEntry(
            "web",
            "cli.web:web",
            "Start here",
            summary="Serve a live page of the mesh, beside a running node.",
            before="doctor",
        ),
        CommandEntry(
            "top",
            "cli.top:top",
            "Agents and tasks",
            reach="any member",
            summary="Show nodes, agents and tasks, live.",
            before="history",
        ),
        CommandEntry("trace", "cli.traces:trace", "Agents and tasks", reach="any member"),
    ),
    entry_points={"up": "cli.web:WebPlugin"},
    reader_requests=(
        "mesh/links",
        "mesh/metrics/agents",
        "mesh/metrics/history",
        "mesh/traces/latest",
        "mesh/traces/spans",
    ),
)
