"""The audit log of a node. ``chain`` has its format, and ``witness`` the rule by which other members check it."""

from mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    commands=(CommandEntry("audit", "cli.commands:audit", "Access"),),
    entry_points={"up": "cli.commands:AuditPlugin"},
    # The first changes nothing, and the second concerns only its sender.
    reader_requests=("mesh/audit/heads", "mesh/audit/witness"),
)
