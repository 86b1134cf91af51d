"""Consensus: locks, leaders and linearizable keys. A node imports its parts when they are first used."""

__all__: list[str] = []
