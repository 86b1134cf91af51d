"""The scenarios of agents, which ``gossamer sim list`` shows."""

__all__: list[str] = []
