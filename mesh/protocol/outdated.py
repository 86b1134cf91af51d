"""Tracks the nodes that are refused because their release is too old (``MemberRecord.is_outdated``).

The handshake is the same in all releases, so only a node's signed record shows its release. That comes from the node
itself, or from a member of the previous release, which still admits it.
"""

from msgspec import Struct

from gossamer.mesh.protocol.members import MemberTable
from gossamer.mesh.protocol.record import MemberRecord
from gossamer.transport.base import SECOND
from gossamer.transport.identity import NodeId

NODES_MAX = 1024  # further ones are refused too, but not reported
SILENT_NS = 120 * SECOND  # a refused node dials again within 90 s, so after this time it has stopped or is out of reach


class Sighting(Struct):
    """The latest evidence that an outdated node is running."""

    record: MemberRecord
    witness: NodeId | None  # the peer that sent the record; None once the node has stopped
    at: int


class OutdatedNodes:
    """Tracks which outdated nodes still run. They are not members, so they cannot be probed."""

    def __init__(self, table: MemberTable) -> None:
        self._table = table
        self._sightings: dict[NodeId, Sighting] = {}

    def __contains__(self, node: NodeId) -> bool:
        return node in self._sightings and not self._table.is_present(node)

    def add(self, record: MemberRecord, witness: NodeId, now: int) -> bool:
        """Record that an outdated node is running. Return whether it was unknown."""
        is_new = record.node not in self._sightings
        if is_new and len(self._sightings) >= NODES_MAX:
            return False
        self._sightings[record.node] = Sighting(record, witness, now)
        return is_new

    def on_handshake(self, node: NodeId, now: int) -> None:
        """Record that ``node`` has tried to connect again, and so is still running."""
        if sighting := self._sightings.get(node):
            sighting.witness = sighting.witness or node
            sighting.at = now

    def on_stopped(self, node: NodeId) -> None:
        if sighting := self._sightings.get(node):
            sighting.witness = None

    def running(self, now: int) -> list[MemberRecord]:
        """Return the records of the nodes that are not known to have stopped or been upgraded."""
        return [sighting.record for sighting in self._sightings.values() if self._is_running(sighting, now)]

    def _is_running(self, sighting: Sighting, now: int) -> bool:
        if sighting.witness is None:
            return False
        # A witness that is a member would have reported its end.
        return self._table.is_present(sighting.witness) or now - sighting.at < SILENT_NS
