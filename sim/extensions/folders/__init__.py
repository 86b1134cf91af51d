"""The extension ``folders`` in the simulator."""
