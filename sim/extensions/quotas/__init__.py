"""The extension ``quotas`` in the simulator."""
