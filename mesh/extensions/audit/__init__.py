"""A node's tamper-evident audit log. ``chain`` defines its format, and ``witness`` how other members check it."""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    commands=(CommandEntry("audit", "cli.commands:audit", "Access"),),
    entry_points={"up": "cli.commands:AuditPlugin"},
    # The first changes nothing, and the second concerns only its sender.
    reader_requests=("mesh/audit/heads", "mesh/audit/witness"),
)
