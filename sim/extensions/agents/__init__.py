"""The extension ``agents`` in the simulator."""
