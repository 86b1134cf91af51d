"""The extension ``tasks`` in the simulator."""

__all__: list[str] = []
