"""The extension ``blobs`` in the simulator."""

__all__: list[str] = []
