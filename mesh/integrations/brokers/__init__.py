"""Bridges: one-way routes between message brokers and the tasks, calls and topics of the mesh."""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("connections", "storage", "records", "agents", "tasks", "gateway", "observe"),
    commands=(
        CommandEntry(
            "bridge", "cli.commands:bridge", "Other systems", summary="Forward messages between a broker and the mesh."
        ),
        CommandEntry("routes", "cli.routes:routes", "Other systems", reach="any member"),
    ),
    errors=("errors",),
    spaces=("mesh.bookmarks", "mesh.bridges"),
    member_spaces=("mesh.bridges",),
)
