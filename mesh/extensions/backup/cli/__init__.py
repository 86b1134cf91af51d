"""The commands that make and restore backups."""
