"""The extension ``quotas`` in the simulator."""

__all__: list[str] = []
