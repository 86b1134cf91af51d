"""Namespaces. The tasks, blobs and quotas of a private namespace are isolated on the members that have access to it."""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("blobs", "records", "agents", "quotas", "tasks"),
    commands=(
        CommandEntry(
            "namespace",
            "cli.commands:namespace",
            "Access",
            summary="Make namespaces private, and list them.",
            before="audit",
        ),
    ),
)
