"""The Agent2Agent protocol 1.0 and 0.3, with the official ``a2a-sdk`` (the extra ``gossamer[a2a]``).

``gateway`` serves the agents of the mesh, ``cards`` describe them, ``handler`` answers requests, ``parts`` converts
what messages carry.
"""

from gossamer.mesh.base.manifest import Manifest

MANIFEST = Manifest(
    needs=("http", "records", "agents", "tasks", "gateway"),
    entry_points={"gateway": "gateway:A2AGateway"},
    program_requests=("mesh/a2a-stream",),
    spaces=("mesh.a2a",),
)
