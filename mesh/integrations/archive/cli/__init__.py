"""The command that reads the archive."""
