"""Quotas: limits that all nodes enforce together, also during a partition."""

from gossamer.mesh.base.manifest import Manifest

MANIFEST = Manifest(
    needs=("agents",),
    spaces=("mesh.quotas",),
    unrepeatable_spaces=("mesh.quotas",),
)
