"""Agents: groups of functions that other nodes find by capability, and call.

Programs define agents with ``agent``. ``directory`` lists the providers, ``provider_choice`` ranks them, ``caller``
sends calls and ``runner`` answers them. ``extension`` joins them to a node.
"""

__all__ = ["agent", "caller", "directory", "provider_choice", "records", "runner"]
