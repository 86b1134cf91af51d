"""Data that a few members store for all: the records of tasks, and blobs. The modules here are shared by both."""

from mesh.base.manifest import Manifest

MANIFEST = Manifest(
    errors=("errors",),
)
