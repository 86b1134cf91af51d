"""The scenarios of consensus, which ``gossamer sim list`` shows."""

__all__: list[str] = []
