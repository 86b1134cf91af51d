"""The scenarios of quotas, which ``gossamer sim list`` shows."""

__all__: list[str] = []
