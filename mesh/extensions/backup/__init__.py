"""Backups: the file, restoring from it, and collecting the data of all members."""

__all__: list[str] = []
