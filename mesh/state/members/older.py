"""Persists which members run an older protocol version, since the member table is lost at a restart."""

from collections.abc import Collection

from gossamer.mesh.protocol.record import PROTOCOL_VERSION
from gossamer.mesh.state.base import records
from gossamer.mesh.state.base.services import Services
from gossamer.transport.base import Put
from gossamer.transport.identity import KEY_BYTES, NodeId

KEY = b"members"
VERSION = PROTOCOL_VERSION.to_bytes(2, "big")


class OlderMembers:
    """The members that were last known with an earlier version than this node's."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._remembered: set[NodeId] = set()
        self._stored = b""

    def __contains__(self, node: NodeId) -> bool:
        member = self._services.network.table.get(node)
        return node in self._remembered if member is None else member.record.version < PROTOCOL_VERSION

    def load(self, known: Collection[NodeId]) -> None:
        """Read the stored list. ``known`` has all members that this node has stored. Raises ``StorageFault``."""
        self._stored = self._services.storage.get(records.OLDER, KEY) or b""
        if self._stored.startswith(VERSION):
            starts = range(len(VERSION), len(self._stored), KEY_BYTES)
            self._remembered = {NodeId(self._stored[start : start + KEY_BYTES]) for start in starts}
        else:
            # This node was just upgraded, and has not recorded which members were upgraded before it.
            self._remembered = set(known)

    def add(self, node: NodeId) -> None:
        """Include a member that is known only from a report."""
        self._remembered.add(node)

    def update(self, known: Collection[NodeId]) -> list[Put]:
        """Forget all members but the ``known`` ones, and return what to commit."""
        self._remembered = {node for node in known if node in self}
        value = VERSION + b"".join(sorted(self._remembered))
        if value == self._stored or not known:
            return []
        self._stored = value
        return [(records.OLDER, KEY, value)]
