"""Quotas: limits that all nodes enforce together, also during a partition."""

from mesh.base.manifest import Manifest

MANIFEST = Manifest(
    needs=("agents",),
    spaces=("mesh.quotas",),
)
