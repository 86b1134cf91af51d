"""Finds other nodes: multicast, mDNS, given addresses, and members known from the last run.

Each source is a ``transport.base.Discovery``; all run at once and feed one candidate table. A source that fails or
hangs says so in ``explain`` and hurts no other. The list needs no network and is exported here; the other two are
imported where a real one is meant (``transport.system_env``).
"""

from __future__ import annotations

from ..discovery.bootstrap import Bootstrap

__all__ = ["Bootstrap"]
