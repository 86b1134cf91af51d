"""The scenarios of tasks, which ``gossamer sim list`` shows."""

__all__: list[str] = []
