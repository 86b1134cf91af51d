"""The audit log of a node. ``chain`` has its format, and ``witness`` the rule by which other members check it."""

__all__: list[str] = []
