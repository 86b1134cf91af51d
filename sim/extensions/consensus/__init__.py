"""The extension ``consensus`` in the simulator."""
