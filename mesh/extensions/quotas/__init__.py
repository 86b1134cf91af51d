"""Quotas: limits that all nodes enforce together, also during a partition."""

from mesh.base.manifest import Manifest

__all__ = ["MANIFEST"]

MANIFEST = Manifest(
    needs=("agents",),
    spaces=("mesh.quotas",),
)
