"""Decides which new work a node refuses while its stop waits for handlers."""

from __future__ import annotations

from mesh.messaging.calls.registry import Registry
from mesh.messaging.content.metadata import read_about
from mesh.transport.errors import ValueRefused
from mesh.transport.identity import NodeId


class Intake:
    """Shared by requests and streams, whose callers can try another node. A refused message would be lost."""

    def __init__(self, me: NodeId, registry: Registry) -> None:
        self._me = me
        self._registry = registry
        self.is_closed = False

    def refuses(self, sender: NodeId, name: str, about: bytes) -> bool:
        """Running work may wait for the mesh's own calls, and for those that this node has caused, so they pass."""
        if not self.is_closed or sender == self._me or name in self._registry.hooks.own:
            return False
        try:
            return self._me not in read_about(about).on_behalf_of
        except ValueRefused:
            return True
