"""Connections to servers that users already run: message brokers, service registries and databases."""

__all__: list[str] = []
