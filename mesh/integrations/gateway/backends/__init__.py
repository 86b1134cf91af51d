"""Backends: one interface for talking to an agent, whether it runs on the mesh, in this process, or behind A2A.

``base`` defines their interface, ``remote`` is a conversation over any of them, and ``suite`` has the tests that each
one passes. Further backends may be defined in any package. ``imported`` makes an agent of a server outside.
"""

__all__ = ["base", "imported", "local", "on_mesh", "remote", "suite"]
