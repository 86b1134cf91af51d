"""Several processes share one data directory with ``Client(data=…, node=True)``."""
