"""Gateways: external programs call the agents of the mesh, and the mesh calls external agents.

``base`` has a gateway's interface to the mesh. ``http`` listens and checks requests. The extensions ``mcp`` and ``a2a``
implement the two protocols, and declare their servers in the group "gateway".
"""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("http", "records", "agents", "consensus", "tasks"),
    commands=(
        CommandEntry(
            "gateway",
            "cli.commands:gateway",
            "Other systems",
            summary="Offer all agents to A2A and MCP clients, beside a running node.",
        ),
    ),
    entry_points={"up": "cli.plugin:GatewayPlugin", "settings": "cli.settings:DEFAULTS"},
)
