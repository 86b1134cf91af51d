"""The extension ``consensus`` in the simulator."""

__all__: list[str] = []
