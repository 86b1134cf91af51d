"""Decides which new work a node refuses while its stop waits for handlers."""

from gossamer.mesh.messaging.calls.registry import Registry
from gossamer.mesh.messaging.content.metadata import read_about
from gossamer.transport.errors import ValueRefused
from gossamer.transport.identity import NodeId


class Intake:
    """Refuses new requests and streams, whose callers can try another node. Messages pass, or they would be lost."""

    def __init__(self, me: NodeId, registry: Registry) -> None:
        self._me = me
        self._registry = registry
        self.is_closed = False

    def refuses(self, sender: NodeId, name: str, about: bytes) -> bool:
        """Whether to refuse a call. Running work may need internal calls and those caused here, so they pass."""
        if not self.is_closed or sender == self._me or name in self._registry.hooks.own:
            return False
        try:
            return self._me not in read_about(about).on_behalf_of
        except ValueRefused:
            return True
