"""Quotas: limits that all nodes enforce together, also during a partition."""

__all__: list[str] = []
