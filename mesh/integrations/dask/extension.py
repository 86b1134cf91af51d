"""The part of Dask's support that every node has: its budget, and the request of ``gossamer dask``."""

from gossamer.mesh.core.extension import Extension
from gossamer.mesh.integrations.dask.budget import DEFAULTS, Budget


class DaskExtension(Extension):
    control = ("gossamer.mesh.integrations.dask.control",)
    is_idle = True
    budget: Budget = DEFAULTS  # it applies if the node runs ``gossamer.dask``
