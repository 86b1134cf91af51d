"""The scenarios of tasks, which ``gossamer sim list`` shows."""
