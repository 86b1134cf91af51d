"""Backups: the file, restoring from it, and collecting the data of all members."""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("audit", "connections"),
    commands=(
        CommandEntry("backup", "cli.commands:backup", "Maintenance", before="drain"),
        CommandEntry("restore", "cli.commands:restore", "Maintenance", before="drain"),
    ),
    entry_points={
        "up": "cli.plugin:RestorePlugin",
        "close": "cli.copied_keys:warn_of_copied_keys",
        "revoke": "cli.copied_keys:warn_of_taken_keys",
    },
    reader_requests=("mesh/backup/departure", "mesh/backup/positions"),  # a member speaks only for itself
    # The answers have the key of a node, or describe private data, so the role writer is not enough.
    admin_requests={
        "mesh/backup": "back up other members",
        "mesh/backup/look-up": "back up other members",
        "mesh/backup/logs": "back up other members",
    },
)
