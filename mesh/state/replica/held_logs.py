"""Reads the logs of all spaces for peers: their frames, or a snapshot where these were folded."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from mesh.base.messages import BlocksWant
from mesh.protocol.effects import Slot
from mesh.protocol.reasons import DropReason
from mesh.protocol.record import BLOCKS_VERSION
from mesh.state.base.services import Services
from mesh.state.disk.pieces import Whole
from mesh.state.replica import backup, offers
from mesh.state.replica.log import Log
from mesh.state.replica.replica import Replica
from mesh.state.replica.snapshot import Snapshot
from mesh.transport.base import StorageFault
from mesh.transport.frame import span_of
from mesh.transport.identity import NodeId


class HeldLogs:
    """What this node can send of ``replicas``."""

    def __init__(self, services: Services, replicas: Mapping[str, Replica]) -> None:
        self._services = services
        self._replicas = replicas

    def __contains__(self, slot: Slot) -> bool:
        return self.log_of(slot) is not None

    def has_log_of(self, node: NodeId) -> bool:
        """Whether ``node`` has written to any space that this node holds."""
        logs = (log for replica in self._replicas.values() for log in replica.logs.values())
        return any(log.head.seq and log.slot.origin.node == node for log in logs)

    def log_of(self, slot: Slot) -> Log | None:
        """The log of one origin in one space, if it is held."""
        replica = self._replicas.get(slot.stream)
        return None if replica is None else replica.logs.get(slot.origin)

    def frames_after(self, slot: Slot, after: int, bytes_max: int) -> list[bytes] | None:
        """The held frames of a log after ``after``, in order, up to the one that reaches ``bytes_max``.
        ``None``: they were folded away, serve ``snapshot``."""
        replica, log = self._replicas.get(slot.stream), self.log_of(slot)
        if replica is not None and backup.is_base_doubted(replica.state):
            return []
        if replica is None or log is None:
            return None if after < self.floor_of(slot) else []
        if after < log.floor.seq:
            return None
        frames: list[bytes] = []
        size = 0
        try:
            for raw in replica.frames_after(log, after):
                frames.append(raw)
                size += len(raw)
                if size >= bytes_max:
                    break
        except StorageFault:  # what was read is good; the rest is another member's to serve
            self._services.tell_dropped(DropReason.DISK_UNREADABLE)
        return None if after < log.floor.seq else frames  # it was folded for this very request

    def floor_of(self, slot: Slot) -> int:
        """Up to where a log was folded; ``frames_after`` that is never ``None``."""
        log = self.log_of(slot)
        return self.pruned_end(slot) if log is None else log.floor.seq

    def pruned_end(self, slot: Slot) -> int:
        """Up to where a log was pruned; 0 if it was not."""
        replica = self._replicas.get(slot.stream)
        return 0 if replica is None else replica.state.pruned_end(slot.origin)

    def finished(self) -> list[Slot]:
        """The logs that need no comparison (``pruning.py``)."""
        states = [replica.state for replica in self._replicas.values()]
        return [log.slot for state in states for log in state.visitor_logs.values() if state.is_finished(log.actor)]

    def frame_at(self, slot: Slot, first: int) -> bytes | None:
        """The held frame that begins at ``first``; ``None`` when it was folded away meanwhile."""
        replica = self._replicas.get(slot.stream)
        log = None if replica is None else replica.logs.get(slot.origin)
        try:
            return None if replica is None or log is None else replica.frame_at(log, first)
        except StorageFault:
            return None

    @staticmethod
    def last_of(raw: bytes) -> int:
        """Sequence of the last operation in a frame."""
        return span_of(raw)[1]

    def snapshot(self, stream: str) -> Whole:
        """The stream up to its floors, signed by this node, for ``SnapshotPart``s; to be closed. It is empty if no
        member would believe this node; the peer then turns to a writer."""
        replica = self._replicas.get(stream)
        try:
            if replica is not None and self._vouches(replica):
                return replica.snapshot()
        except StorageFault:
            self._services.tell_dropped(DropReason.DISK_UNREADABLE)
        return Whole(Snapshot(stream, {}, b"").seal(self._services.identity, self._services.mesh))

    def snapshot_for(self, peer: NodeId, slot: Slot, on_ready: Callable[[], None]) -> Whole | None:
        """The same in a form that ``peer`` reads. None: not yet; ``on_ready`` may be called later."""
        replica = self._replicas.get(slot.stream)
        if replica is None or not replica.state.base.blocks.maps or not self._vouches(replica):
            return self.snapshot(slot.stream)
        member = self._services.network.table.get(peer)
        if member is None:
            return None  # it asks again, and its record is on its way
        if member.record.version >= BLOCKS_VERSION:
            return self.snapshot(slot.stream)
        if (flat := replica.state.base.flat) is not None:
            return Whole(flat)
        replica.perform(offers.flatten(replica.state, (peer, slot), on_ready))
        return None

    def blocks(self, message: BlocksWant) -> Whole | None:
        """The blocks that a peer asks for; to be closed. None: their snapshot is no longer offered."""
        replica = self._replicas.get(message.stream)
        if replica is None:
            return None
        return offers.blocks(replica.state, message.signature, message.wanted, replica.perform)

    def _vouches(self, replica: Replica) -> bool:
        own = replica.state.own
        if own.saved.seq < own.floor.seq:  # the base has deletes that a crash would still lose
            return False
        rights = self._services.rights
        return rights is None or rights.vouches(replica.state.node, replica.title)
