"""Imports the tasks of data format 2. No other code knows that format."""

__all__: list[str] = []
