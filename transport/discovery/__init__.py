"""Finds other nodes: multicast, mDNS, given addresses, and members known from the last run.

Each source is a ``transport.base.Discovery``. All run concurrently, and pass their hints to the dialer. A source that
fails reports that in ``explain``, and does not affect the others. Only ``Bootstrap`` is exported here, since it needs
no network. ``transport.system_env`` creates the other two.
"""

from gossamer.transport.discovery.bootstrap import Bootstrap

__all__ = ["Bootstrap"]
