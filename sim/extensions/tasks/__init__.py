"""The extension ``tasks`` in the simulator."""
