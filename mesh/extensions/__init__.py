"""The optional features of a node, one in each folder. A node runs without any of them."""

__all__: list[str] = []
