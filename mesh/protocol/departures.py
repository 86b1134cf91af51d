"""Keeps the record with which a member with a disk has left, also after the member table has forgotten it.

Such a member counts for ``confirm`` until it leaves, so a node that has missed the leave may need the proof years
later. The signed record is also what makes a member raise its incarnation, if it returns with too low a one.
"""

from collections.abc import Iterator

from gossamer.mesh.protocol.record import MemberRecord
from gossamer.transport.identity import NodeId

DEPARTURES_MAX = 16_384  # a dishonest member can invent any number; this many take about 4 MB on disk


class Departures:
    """The last record of each member with a disk that has left, and is not known to have returned."""

    def __init__(self) -> None:
        self._records: dict[NodeId, MemberRecord] = {}
        self.changed: set[NodeId] = set()  # the code that stores the records clears it

    def __iter__(self) -> Iterator[MemberRecord]:
        return iter(self._records.values())

    def get(self, node: NodeId) -> MemberRecord | None:
        return self._records.get(node)

    def overrides(self, record: MemberRecord) -> bool:
        """Whether the member has left after it signed ``record``."""
        held = self._records.get(record.node)
        return held is not None and record.rank < held.rank

    def is_news(self, record: MemberRecord) -> bool:
        """Whether ``record`` is a later leave, and there is room. If it displaced another, floods would not end."""
        held = self._records.get(record.node)
        return len(self._records) < DEPARTURES_MAX if held is None else held.rank < record.rank

    def note(self, record: MemberRecord) -> None:
        """Take in the latest verified record of a member, which may show that it has left or returned."""
        node = record.node
        if not (record.left and record.durable):
            if self._records.pop(node, None) is not None:
                self.changed.add(node)
        elif self._records.get(node) != record:
            self._records[node] = record
            self.changed.add(node)
            if len(self._records) > DEPARTURES_MAX:
                first = next(iter(self._records))
                del self._records[first]
                self.changed.add(first)
