"""The names under which classes of gossamer appear in task records, and in errors that are sent to a client.

Such a name is a module and a class. The module is the one that the class had when it was first released, since records
outlive the layout, and members of the previous release read them too.
"""

from __future__ import annotations

from gossamer.moved import present_path

_MOVED_SINCE_RELEASE = (
    "mesh.adapters.archive.errors",
    "mesh.adapters.base.errors",
    "mesh.adapters.bridges.errors",
    "mesh.agents.call",
    "mesh.agents.errors",
    "mesh.agents.parameters",
    "mesh.gateway.backends.base",
    "mesh.gateway.http.outbound",
    "mesh.keepers.errors",
    "mesh.records.errors",
    "mesh.remote.errors",
    "mesh.tasks.errors",
)
_STORED = {present_path(module): module for module in _MOVED_SINCE_RELEASE}


def stored_module(cls: type) -> str:
    """The module by which ``cls`` is stored. ``present_path`` is the reverse."""
    module = str(cls.__module__)
    return _STORED.get(module, module)
