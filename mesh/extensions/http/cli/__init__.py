"""What the options of HTTP servers share."""

__all__: list[str] = []
