"""Gateways: external programs call the agents of the mesh, and the mesh calls external agents.

``mesh_access`` is a gateway's interface to the mesh. ``http`` listens and checks requests. ``mcp`` and ``a2a``
implement the two protocols with the official SDKs. All of them use only the public interface of a node, and are
imported at first use.
"""

__all__ = ["mesh_access"]
