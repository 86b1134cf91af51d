"""Tasks: long work that is submitted once, and finishes although nodes crash."""

__all__: list[str] = []
