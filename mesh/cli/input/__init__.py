"""What commands read: options, arguments and files."""

__all__: list[str] = []
