"""Bridges: one-way routes between message brokers and the tasks, calls and topics of the mesh."""

__all__: list[str] = []
