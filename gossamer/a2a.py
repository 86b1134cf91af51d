"""The Agent2Agent (A2A) protocol. Needs ``pip install 'gossamer[a2a]'``.

``A2AGateway`` serves the agents of a mesh to A2A clients. ``A2ABackend`` connects ``Node.remote`` to A2A agents
outside of the mesh. To offer such an agent to all members, use ``Node.import_a2a``.
"""

from gossamer.shadowing import require_ours

require_ours("mesh", "crdt")

from mesh.base.extensions import require  # noqa: E402

require("a2a", "gossamer.a2a")
try:
    from mesh.extensions.a2a.backend import A2ABackend
    from mesh.extensions.a2a.blocks import ToolCall, ToolResult, from_block, to_block
    from mesh.extensions.a2a.executor import A2AExecutorAgent
    from mesh.extensions.a2a.gateway import A2AGateway
    from mesh.extensions.a2a.parts import from_a2a, to_a2a
    from mesh.extensions.gateway.http.endpoint import Endpoint
    from mesh.extensions.gateway.http.oidc import Oidc
    from mesh.extensions.gateway.http.outbound import NotAllowed, Outbound
    from mesh.extensions.http.admission import Limits
    from mesh.extensions.http.callers import Caller, Callers, Tokens
    from mesh.extensions.http.tls import Certificates, Tls
except ModuleNotFoundError as missing:
    missing.add_note("gossamer.a2a needs an extra: pip install 'gossamer[a2a]'")
    raise

__all__ = [
    "A2ABackend",
    "A2AExecutorAgent",
    "A2AGateway",
    "Caller",
    "Callers",
    "Certificates",
    "Endpoint",
    "Limits",
    "NotAllowed",
    "Oidc",
    "Outbound",
    "Tls",
    "Tokens",
    "ToolCall",
    "ToolResult",
    "from_a2a",
    "from_block",
    "to_a2a",
    "to_block",
]
