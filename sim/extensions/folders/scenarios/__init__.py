"""The scenarios of folders, which ``gossamer sim list`` shows."""
