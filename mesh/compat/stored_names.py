"""The names under which classes of gossamer appear in task records, and in errors that are sent to a client.

Such a name is a module and a class. The module is the one that the class had when it was first released, since records
outlive the layout, and members of the previous release read them too.
"""

from __future__ import annotations

from crdt.compat import present_path

_MOVED_SINCE_RELEASE = (
    "gossamer.root",
    "mesh.adapters.archive.errors",
    "mesh.adapters.base.errors",
    "mesh.adapters.bridges.errors",
    "mesh.agents.call",
    "mesh.agents.errors",
    "mesh.agents.parameters",
    "mesh.base.http.admission",
    "mesh.cli.demo.command",
    "mesh.cli.input.schemas",
    "mesh.consensus.base.errors",
    "mesh.consensus.etcd.cluster",
    "mesh.consensus.etcd.messages",
    "mesh.consensus.raft.interface",
    "mesh.gateway.backends.base",
    "mesh.gateway.http.outbound",
    "mesh.integrations.a2a.backend",
    "mesh.integrations.a2a.conversations",
    "mesh.integrations.gateway.backends.imported",
    "mesh.integrations.gateway.backends.tool_list",
    "mesh.integrations.gateway.base.mesh_access",
    "mesh.integrations.gateway.base.numbers",
    "mesh.integrations.gateway.base.stopping",
    "mesh.integrations.gateway.base.values",
    "mesh.integrations.mcp.transports",
    "mesh.integrations.yjs.wire",
    "mesh.keepers.errors",
    "mesh.observe.web.access",
    "mesh.records.errors",
    "mesh.remote.errors",
    "mesh.tasks.errors",
    "mesh.work.tasks.journal.failures",
    "mesh.work.tasks.journal.values",
)
_STORED = {present_path(module): module for module in _MOVED_SINCE_RELEASE}


def stored_module(cls: type) -> str:
    """The module by which ``cls`` is stored. ``present_path`` is the reverse."""
    module = str(cls.__module__)
    return _STORED.get(module, module)
