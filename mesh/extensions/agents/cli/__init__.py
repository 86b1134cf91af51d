"""The commands and options of this extension."""

__all__: list[str] = []
