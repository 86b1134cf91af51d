"""Namespaces. The tasks, blobs and quotas of a private one run apart, among the members that have the right."""

from mesh.base.manifest import CommandEntry, Manifest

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
