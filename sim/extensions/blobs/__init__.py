"""The extension ``blobs`` in the simulator."""
