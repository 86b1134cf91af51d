"""Code shared by the two stores that replicate each item on only a few members: task records and blobs."""

from gossamer.mesh.base.manifest import Manifest

MANIFEST = Manifest(
    errors=("errors",),
)
