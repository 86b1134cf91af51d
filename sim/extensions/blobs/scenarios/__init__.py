"""The scenarios of blobs, which ``gossamer sim list`` shows."""

__all__: list[str] = []
