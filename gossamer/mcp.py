"""The Model Context Protocol (MCP). Needs ``pip install '.[mcp]'`` in the gossamer checkout.

``MCPGateway`` serves the capabilities and tasks of a mesh as MCP tools. To offer the tools of an MCP server to all
members, use ``Node.import_mcp``.
"""

from gossamer.extras import importing_extra

with importing_extra("mcp"):
    from gossamer.mesh.extensions.http.admission import Limits
    from gossamer.mesh.extensions.http.callers import Caller, Callers, Tokens
    from gossamer.mesh.extensions.http.tls import Certificates, Tls
    from gossamer.mesh.integrations.gateway.http.endpoint import Endpoint
    from gossamer.mesh.integrations.gateway.http.oidc import Oidc
    from gossamer.mesh.integrations.gateway.http.outbound import NotAllowed, Outbound
    from gossamer.mesh.integrations.mcp.server import MCPGateway

__all__ = [
    "Caller",
    "Callers",
    "Certificates",
    "Endpoint",
    "Limits",
    "MCPGateway",
    "NotAllowed",
    "Oidc",
    "Outbound",
    "Tls",
    "Tokens",
]
