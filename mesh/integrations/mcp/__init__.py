"""The Model Context Protocol, with the official ``mcp`` package (the extra ``gossamer[mcp]``).

``server`` offers the capabilities of the mesh as tools, and ``task_tools`` does so for tasks. ``tasks_extension``
lets clients poll these. ``client`` offers the tools of a server as capabilities. ``content`` converts the results in
both directions.
"""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("http", "agents", "tasks", "gateway"),
    commands=(
        CommandEntry(
            "mcp",
            "cli.commands:mcp",
            "Other systems",
            summary="Offer all agents as tools to an editor or assistant.",
            before="gateway",
        ),
    ),
    entry_points={"gateway": "server:MCPGateway"},
    reader_requests=("mesh/mcp-cancel",),  # only a member that knows the session id can name a call
    long_polls=("mesh/mcp-cancel",),
)
