"""Decides which new work a node refuses while its stop waits for handlers."""

from __future__ import annotations

from mesh.messaging.calls.registry import Registry
from mesh.messaging.content.metadata import read_about
from mesh.transport.errors import ValueRefused
from mesh.transport.identity import NodeId


class Intake:
    """The stop sets the two flags. They do not apply to what ``is_needed``."""

    def __init__(self, me: NodeId, registry: Registry) -> None:
        self._me = me
        self._registry = registry
        self.refuses_requests = False  # and streams
        self.refuses_messages = False

    def is_needed(self, sender: NodeId, name: str, about: bytes) -> bool:
        """Whether running work may wait for this call: it is the mesh's own, or this node has caused it."""
        if sender == self._me or name in self._registry.hooks.own:
            return True
        try:
            return self._me in read_about(about).on_behalf_of
        except ValueRefused:
            return False
