"""The extension ``namespaces`` in the simulator."""
