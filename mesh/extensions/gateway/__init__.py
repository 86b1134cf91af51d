"""Gateways: external programs call the agents of the mesh, and the mesh calls external agents.

``base`` has a gateway's interface to the mesh. ``http`` listens and checks requests. ``mcp`` and ``a2a`` implement the
two protocols with the official SDKs. All of them are imported at first use.
"""

__all__: list[str] = []
