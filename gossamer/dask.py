"""Dask on the machines of a mesh. Needs ``pip install '.[dask]'`` in the gossamer checkout.

Each machine offers its cores with ``gossamer run gossamer.dask --paired``, and a program uses them by ``MeshCluster``.
"""

from typing import TYPE_CHECKING

from gossamer.extras import importing_extra

with importing_extra("dask"):
    from gossamer.mesh.integrations.dask.machine import agent  # noqa: F401 - `gossamer run` finds it here

__all__ = ["MeshCluster"]

if TYPE_CHECKING:
    from gossamer.mesh.integrations.dask.cluster import MeshCluster
else:

    def __getattr__(name):
        """A machine's node does not import Dask. So it stays small, and an upgrade of Dask needs no restart."""
        if name != "MeshCluster":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        with importing_extra("dask"):
            from gossamer.mesh.integrations.dask.cluster import MeshCluster
        return MeshCluster
