"""Keeps frames for absent members where a snapshot could not take their place.

Only a writer's snapshot is trusted. So sites that are never online together get each other's writes through a read-only
hub only as frames. The hub must keep those for the absent sites, and a site must keep them for an absent hub. Any
reader with a disk may be a hub, unless it has ``keeper=False``.

A member's backlog is what it lacks by its last report. Reports are stored, since a hub that never sees all sites at
once could otherwise not compact after a restart. A member whose backlog grows too large is given up until it returns.
That leaves the backlogs of the others whole.
"""

from collections.abc import Callable, Collection, Mapping
from typing import TypeAlias

from msgspec import msgpack

from gossamer.mesh.protocol.effects import Head, Slot
from gossamer.mesh.state.base import records
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.disk.journal import nothing
from gossamer.mesh.state.members.quorum import Quorum
from gossamer.mesh.state.replica.compaction.compactor import has_many_visitors, is_urgent
from gossamer.mesh.state.replica.model.log import BOTTOM
from gossamer.mesh.state.replica.replica import Replica
from gossamer.transport.identity import NodeId, Origin

# Multiples of ``absent_log_bytes_max``. Guess: by default 16 and 32 MiB, which a start replays in some seconds.
BACKLOG_MULTIPLE = 32  # for one member
TOTAL_MULTIPLE = 64  # for all members together
BACKLOG = b"backlog"  # precedes the node and the stream in the key of that hint

Report: TypeAlias = dict[bytes, Head]  # by origin


class Backlogs:
    """Decides for which members the frames of an ordinary space are kept, and stores how far each has them."""

    def __init__(self, services: Services, quorum: Quorum, is_ordinary: Callable[[str], bool]) -> None:
        self._services = services
        self._quorum = quorum
        self._is_ordinary = is_ordinary
        self._reports: dict[tuple[NodeId, str], Report | None] = {}  # None for a member that was given up

    def load(self) -> None:
        """Read the reports of earlier runs. Raises ``StorageFault``."""
        for key, value in self._services.storage.scan(records.HINTS, BACKLOG, records.after_prefix(BACKLOG)):
            node, stream = msgpack.decode(key.removeprefix(BACKLOG), type=tuple[bytes, str])
            self._reports[NodeId(node), stream] = msgpack.decode(value, type=Report | None)

    def awaited(self, replica: Replica) -> list[NodeId]:
        """Return the members whose backlog must not be compacted, and give up those with too large a one."""
        state = replica.state
        unit = state.config.absent_log_bytes_max
        awaited = []
        for node in self._dependents(replica):
            if self._reports.get((node, replica.name), {}) is None:
                continue
            if self.size([node], replica) < BACKLOG_MULTIPLE * unit:
                awaited.append(node)
            elif not self._quorum.is_present(node):
                self._store(node, replica.name, None)
        if not awaited or is_urgent(state) or has_many_visitors(state):
            return []
        return awaited if self.size(awaited, replica) < TOTAL_MULTIPLE * unit else []

    def _dependents(self, replica: Replica) -> list[NodeId]:
        """Return the members that would refuse this node's snapshot, or could not pass it on to an absent writer."""
        rights = self._services.rights
        if rights is None or not self._services.has_disk or not self._is_ordinary(replica.name):
            return []
        me = self._services.identity.id
        disks = self._quorum.disks()
        if not rights.vouches(me, replica.title):
            return disks if self._is_keeper(me) else []
        writers = {node for node in disks if rights.vouches(node, replica.title)}
        if all(map(self._quorum.is_present, writers)):
            return []
        return [node for node in disks if node not in writers and self._is_keeper(node)]

    def _is_keeper(self, node: NodeId) -> bool:
        return self._quorum.votes(node) and self._quorum.former.may_keep(node)

    def heads(self, node: NodeId, replica: Replica) -> dict[Slot, Head]:
        """Return how far ``node`` needs no frames of each log. It may have written more since its last report."""
        report = self._reports.get((node, replica.name)) or {}
        return {
            log.slot: log.saved if origin.node == node else report.get(origin, log.floor)
            for origin, log in replica.logs.items()
        }

    def starts(self, stream: str) -> dict[Origin, int]:
        """Return how far all stored reports have each log of ``stream``."""
        reports = [report for (_, name), report in self._reports.items() if name == stream and report]
        origins = reports[0] if reports else ()
        return {Origin(origin): min(report.get(origin, BOTTOM).seq for report in reports) for origin in origins}

    def size(self, nodes: Collection[NodeId], replica: Replica) -> int:
        """Estimate the bytes of the frames that any of ``nodes`` lacks."""
        reports = [self.heads(node, replica) for node in nodes]
        size = 0
        for log in replica.logs.values():
            lowest = min(heads[log.slot].seq for heads in reports)
            lacking = log.head.seq - max(lowest, log.floor.seq)
            if lacking > 0:
                size += log.bytes * lacking // (log.head.seq - log.floor.seq)
        return size

    def on_report(self, node: NodeId, replica: Replica, heads: Mapping[Slot, Head]) -> None:
        """Store what ``node`` has reported, if it depends on this node's frames."""
        if node in self._dependents(replica):
            merged = {**self.heads(node, replica), **heads}
            report = {bytes(origin): merged[log.slot] for origin, log in replica.logs.items()}
            self._store(node, replica.name, report)

    def members(self, came: Collection[NodeId]) -> None:
        """Forget the retired members, and keep frames again for those that were given up and ``came`` online."""
        for (node, stream), report in list(self._reports.items()):
            if self._quorum.is_retired(node) or (report is None and node in came):
                self._forget(node, stream)

    def end(self, replica: Replica) -> None:
        """Forget the reports on a space that was dropped."""
        for node, stream in list(self._reports):
            if stream == replica.name:
                self._forget(node, stream)

    def _store(self, node: NodeId, stream: str, report: Report | None) -> None:
        if report != self._reports.get((node, stream), {}):
            self._reports[node, stream] = report
            self._services.journal.append([(records.HINTS, _key(node, stream), msgpack.encode(report))], saved=nothing)

    def _forget(self, node: NodeId, stream: str) -> None:
        del self._reports[node, stream]
        key = _key(node, stream)
        self._services.journal.append([], [(records.HINTS, key, key + b"\0")], saved=nothing)


def _key(node: NodeId, stream: str) -> bytes:
    return BACKLOG + msgpack.encode((bytes(node), stream))
