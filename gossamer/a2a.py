"""The Agent2Agent (A2A) protocol. Needs ``pip install '.[a2a]'`` in the gossamer checkout.

``A2AGateway`` serves the agents of a mesh to A2A clients. ``A2ABackend`` connects ``Node.remote`` to A2A agents
outside of the mesh. To offer such an agent to all members, use ``Node.import_a2a``.
"""

from gossamer.extras import importing_extra

with importing_extra("a2a"):
    from gossamer.mesh.extensions.http.admission import Limits
    from gossamer.mesh.extensions.http.callers import Caller, Callers, Tokens
    from gossamer.mesh.extensions.http.tls import Certificates, Tls
    from gossamer.mesh.integrations.a2a.backend import A2ABackend
    from gossamer.mesh.integrations.a2a.blocks import ToolCall, ToolResult, from_block, to_block
    from gossamer.mesh.integrations.a2a.executor import A2AExecutorAgent
    from gossamer.mesh.integrations.a2a.gateway import A2AGateway
    from gossamer.mesh.integrations.a2a.parts import from_a2a, to_a2a
    from gossamer.mesh.integrations.gateway.http.endpoint import Endpoint
    from gossamer.mesh.integrations.gateway.http.oidc import Oidc
    from gossamer.mesh.integrations.gateway.http.outbound import NotAllowed, Outbound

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
