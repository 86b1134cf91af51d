"""``gossamer demo``: real nodes on this machine, under faults."""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("agents", "tasks", "observe"),
    commands=(
        CommandEntry(
            "demo",
            "command:demo",
            "Start here",
            summary="Watch three local nodes survive a partition and a crash.",
            before="up",
        ),
    ),
)
