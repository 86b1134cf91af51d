"""The extension ``agents`` in the simulator."""

__all__: list[str] = []
