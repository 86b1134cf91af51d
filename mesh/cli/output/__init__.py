"""What commands print: results, events and log lines."""

__all__: list[str] = []
