"""Work that nodes do for each other: agents, quotas and tasks, also in private namespaces."""

__all__: list[str] = []
