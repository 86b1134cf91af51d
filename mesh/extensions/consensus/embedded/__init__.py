"""Keys and leases on the mesh's own voters. ``store.py`` has the state, and ``backend.py`` is how members use it."""
