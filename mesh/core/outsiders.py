"""Notices when a test's node has discovered a node of another process, such as the developer's running app."""

import sys

from gossamer.mesh.base.own_mesh import PREFIX
from gossamer.mesh.core.runtime import Runtime
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.identity import NodeId

NODES_MAX = 65_536  # the oldest are forgotten

_STARTED: BoundedDict[NodeId, None] = BoundedDict(NODES_MAX)  # the real nodes of this process
FOUND: BoundedDict[NodeId, str] = BoundedDict(NODES_MAX)  # with their names; the pytest plugin takes them out


def watch_under_pytest(runtime: Runtime, *, has_seeds: bool) -> None:
    """Record each member with a disk that a real node meets, unless the test has asked for that mesh."""
    if "gossamer.pytest_plugin" not in sys.modules:
        return
    _STARTED[runtime.identity.id] = None
    if has_seeds or runtime.mesh.name.startswith(PREFIX):
        return

    def look() -> None:
        for member in runtime.stack.swim.table:
            if member.state.is_present and member.record.durable and member.record.node not in _STARTED:
                FOUND[member.record.node] = member.record.name

    runtime.on_members.add(look)
