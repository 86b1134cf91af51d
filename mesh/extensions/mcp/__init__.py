"""The Model Context Protocol, with the official ``mcp`` package (the extra ``gossamer[mcp]``).

``server`` offers the capabilities of the mesh as tools, and ``task_tools`` does so for tasks. ``client`` offers the
tools of a server as capabilities. ``content`` converts the results in both directions.
"""

__all__ = ["client", "content", "server", "task_tools"]
