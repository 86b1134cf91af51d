"""Decides when and on which node a task runs."""

__all__: list[str] = []
