"""The commands, with a module for each subject. ``root`` lists them."""

__all__: list[str] = []
