"""Reports and compares log positions, so that a node can check whether it has caught up with another one.

A node does so after a restore from a backup, in ``space.ready(disks=...)``, and to show the lag of members.
"""

from collections.abc import Iterable, Mapping

from gossamer.mesh.protocol.effects import Slot
from gossamer.mesh.protocol.generations import Generations
from gossamer.mesh.state.holders.directory import SPACE as DIRECTORY
from gossamer.mesh.state.holders.holders import Holders
from gossamer.mesh.state.members.decisions import SPACE as DECISIONS
from gossamer.mesh.state.replica.held_logs import HeldLogs
from gossamer.mesh.state.replica.replica import Replica
from gossamer.transport.identity import NodeId, Origin


class LogPositions:
    """Pairs of methods: one reports positions (``of_node``), and the next checks them on another node (``covers``)."""

    def __init__(
        self, replicas: Mapping[str, Replica], logs: HeldLogs, holders: Holders, generations: Generations
    ) -> None:
        self._replicas = replicas
        self._logs = logs
        self._holders = holders
        self._generations = generations

    def of_node(self, node: NodeId) -> dict[str, dict[str, int]]:
        """Return how far this node has the logs of ``node``, by stream and actor."""
        positions: dict[str, dict[str, int]] = {}
        for stream, replica in self._replicas.items():
            for origin, log in replica.logs.items():
                if origin.node == node and log.head.seq and self._holders.audience.allows(node, stream):
                    positions.setdefault(stream, {})[log.actor] = log.head.seq
        return positions

    def covers(self, stream: str, clock: dict[str, int]) -> bool:
        """Whether this node has ``stream`` up to ``clock``, or does not need it."""
        replica = self._replicas.get(stream)
        if replica is None:
            return self._generations.is_over(stream) or self._holders.audience.is_limited(stream)
        own = replica.doc.clock
        return all(own.get(actor, 0) >= seq for actor, seq in clock.items())

    def heads_for(self, asker: NodeId, name: str) -> list[tuple[str, bytes, int]]:
        """Return the stream, origin and last saved sequence number of each log of the space ``name``."""
        # The two internal spaces are included, since they record whether the space is partial or dropped.
        return self._heads(asker, (self._generations.stream_of(name), DIRECTORY, DECISIONS))

    def _heads(self, asker: NodeId, streams: Iterable[str]) -> list[tuple[str, bytes, int]]:
        held = [stream for stream in streams if stream in self._replicas and self._holders.may_report(asker, stream)]
        logs = [log for stream in held for log in self._replicas[stream].logs.values() if log.saved.seq]
        return [(log.slot.stream, bytes(log.slot.origin), log.saved.seq) for log in logs]

    def has_heads(self, heads: Iterable[tuple[str, bytes, int]]) -> bool:
        """Whether this node has all that ``heads_for`` returned on another node, except in dropped spaces."""
        for stream, origin, seq in heads:
            slot = Slot(stream, Origin(origin))
            log = self._logs.log_of(slot)
            own_seq = self._logs.pruned_end(slot) if log is None else log.head.seq
            if own_seq < seq and not self._generations.is_over(stream):
                return False
        return True

    def all_heads_for(self, asker: NodeId) -> list[tuple[str, bytes, int]]:
        """Like ``heads_for``, for all spaces that ``asker`` may hold."""
        return self._heads(asker, self._replicas)

    def count_missing(self, sender: NodeId, heads: Iterable[tuple[str, bytes, int]]) -> int:
        """Return how many operations up to the ``heads`` of ``sender`` this node should have on disk, and lacks."""
        missing = 0
        for stream, origin, seq in heads:
            is_elsewhere = stream not in self._replicas and self._holders.audience.is_limited(stream)
            if is_elsewhere or self._generations.is_over(stream) or not self._holders.may_report(sender, stream):
                continue
            slot = Slot(stream, Origin(origin))
            log = self._logs.log_of(slot)
            own_seq = self._logs.pruned_end(slot) if log is None else log.saved.seq
            missing += max(0, seq - own_seq)
        return missing
