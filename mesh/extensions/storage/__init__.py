"""Code shared by the two stores that replicate each item on only a few members: task records and blobs."""

from mesh.base.manifest import Manifest

MANIFEST = Manifest(
    errors=("errors",),
)
