"""Agents: groups of functions that other nodes find by capability, and call.

Programs define agents with ``agent``. ``directory`` lists the providers (the agents that offer a capability),
``chooser`` picks one for each call, ``caller`` sends calls and ``runner`` answers them. ``extension`` attaches them to
a node.
"""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("records",),
    commands=(
        CommandEntry("run", "cli.commands:run", "Start here", before="members"),
        CommandEntry("agents", "cli.commands:agents", "Agents and tasks", reach="any member"),
        CommandEntry("call", "cli.commands:call", "Agents and tasks", reach="any member"),
        CommandEntry("pool", "cli.commands:pool", "Agents and tasks", reach="any member"),
        CommandEntry("drain", "cli.commands:drain", "Maintenance", before="retire"),
    ),
    entry_points={"remote": "cli.remote:REMOTE", "warm-up": "control:WarmingUp"},
    errors=("errors",),
    spaces=("mesh.agents", "mesh.providers"),
    long_polls=("mesh/call-end",),
    requests=("mesh/call-arguments", "mesh/call-end", "mesh/call-result", "mesh/drain", "mesh/load"),
    program_requests=("mesh/call-arguments", "mesh/call-result"),
    reader_requests=("mesh/load",),
    member_spaces=("mesh.agents", "mesh.providers"),
)
