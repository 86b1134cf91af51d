"""Observability: metrics, traces, and the live page (a web dashboard).

Other extensions answer the page's requests about their own data, and may declare these entry points:

    "voters"   a control request for the status of Raft groups, which the page diagnoses
    "warm-up"  a control request for whether an agent still warms up, which ``/readyz?agents`` waits for
    "trace"    a function that finds a trace by the id of a task
    "spans"    a function that returns the stored spans of a trace
"""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("http",),
    commands=(
        CommandEntry(
            "web",
            "cli.web:web",
            "Start here",
            summary="Print the link to a live page of the mesh, and serve it.",
            before="doctor",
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
