"""Persists the records with which members with a disk have left (``protocol/departures.py``)."""

from gossamer.mesh.protocol.record import decode
from gossamer.mesh.state.base import records
from gossamer.mesh.state.base.services import Services
from gossamer.transport.base import KeyRange, Put
from gossamer.transport.errors import PeerFault
from gossamer.transport.identity import NodeId

LEFT = b"left"  # precedes the node in the key of its record


class Leaves:
    """The incarnations at which members have left."""

    def __init__(self, services: Services) -> None:
        self._services = services
        # These were signed under a former secret. They still hold here, but a peer would take them for forgeries.
        self._unprovable: dict[NodeId, int] = {}

    def load(self) -> None:
        """Hand the stored records to the member table. Raises ``StorageFault``."""
        services = self._services
        departures = services.network.table.departures
        for _, raw in services.storage.scan(records.HINTS, LEFT, records.after_prefix(LEFT)):
            try:
                record = decode(services.identity.id, raw)
            except PeerFault:
                continue  # it is damaged, and the next neighbour sends it again
            if record.is_authentic(services.mesh, services.identity.suite):
                departures.note(record)
                departures.changed.discard(record.node)
            else:
                self._unprovable[record.node] = record.incarnation

    def has_ended(self, node: NodeId, incarnation: int) -> bool:
        """Whether ``node`` has left at ``incarnation`` or later."""
        record = self._services.network.table.departures.get(node)
        return incarnation <= (self._unprovable.get(node, -1) if record is None else record.incarnation)

    def update(self) -> tuple[list[Put], list[KeyRange]]:
        """Return what to commit for the members that have left or returned since the last call."""
        table = self._services.network.table
        returned = (node for node in self._unprovable if table.get(node) is not None)
        puts: list[Put] = []
        deletes: list[KeyRange] = []
        for node in sorted({*table.departures.changed, *returned}):
            self._unprovable.pop(node, None)
            if (record := table.departures.get(node)) is not None:
                puts.append((records.HINTS, LEFT + node, record.raw))
            else:
                deletes.append((records.HINTS, LEFT + node, LEFT + node + b"\0"))
        table.departures.changed.clear()
        return puts, deletes
