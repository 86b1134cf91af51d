"""The extension ``namespaces`` in the simulator."""

__all__: list[str] = []
