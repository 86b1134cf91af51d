"""The commands for folders, and ``gossamer run --folder``."""
