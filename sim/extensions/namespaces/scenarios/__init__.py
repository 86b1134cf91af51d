"""The scenarios of namespaces, which ``gossamer sim list`` shows."""

__all__: list[str] = []
