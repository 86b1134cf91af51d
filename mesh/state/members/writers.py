"""Decides which writers garbage collection waits for, and closes the logs of departed visitors (diskless nodes).

A log cannot close itself. A visitor signs that it has left, and another member then closes its logs. The log of a
visitor that is only down stays open, since it may still be writing on the other side of a partition.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.base.visitors import is_visitor
from gossamer.mesh.state.members.absences import Absences
from gossamer.mesh.state.members.decisions import Decisions
from gossamer.mesh.state.members.quorum import Quorum
from gossamer.mesh.state.replica.logs import retirement
from gossamer.mesh.state.replica.model.log import Log
from gossamer.mesh.state.replica.replica import Replica
from gossamer.transport.base import SECOND, Timer
from gossamer.transport.identity import NodeId, Origin

CLOSE_AFTER_NS = SECOND  # guess: the news that a node has left can overtake its last frames


class Writers:
    """Tracks the writers of all spaces. ``holders`` returns the other members that count for a stream."""

    def __init__(
        self,
        services: Services,
        replicas: Mapping[str, Replica],
        quorum: Quorum,
        decisions: Decisions,
        holders: Callable[[str], list[NodeId]],
    ) -> None:
        self._services = services
        self._replicas = replicas
        self._quorum = quorum
        self._decisions = decisions
        self._holders = holders
        self._absences = Absences(services)
        self._left: set[NodeId] = set()  # the visitors that have left, and are still in the member table
        self._timer: Timer | None = None
        self._is_closed = False

    def load(self) -> None:
        """Read the stored absences. Raises ``StorageFault``."""
        self._absences.load()

    def close(self) -> None:
        """Close the logs that are due now, because after a restart this node does not know who has left."""
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
            self._on_left()

    def members_changed(self, came: Collection[NodeId]) -> None:
        if self._is_closed:
            return
        self._absences.end(came)
        left = self._services.network.table.left_for_good()
        if self._timer is None and not left <= self._left:
            env = self._services.env
            self._timer = env.call_at(env.mono() + CLOSE_AFTER_NS, self._on_left)
        self._left = left

    def clean_up(self) -> None:
        """Update the absences, and close any log that the responsible member has failed to close."""
        self._absences.update({log.slot.origin.node for _, log in self._absent_logs()})
        for replica in list(self._replicas.values()):
            self._close_logs(replica)

    # -- closing -----------------------------------------------------------------------------------------------------

    def _on_left(self) -> None:
        """Close the logs in the spaces in which this node ranks first, so that only one member writes the closing."""
        self._timer = None
        own_rank = (not self._services.has_disk, self._services.identity.id)
        for replica in list(self._replicas.values()):
            if all(own_rank < self._rank(node) for node in self.successors(replica)):
                self._close_logs(replica)

    def _close_logs(self, replica: Replica) -> None:
        state = replica.state
        if replica.writer.open_transaction is not None or state.rebuild.is_stale:
            return
        if not self._writes(state.node, replica):
            return
        logs = [log for origin, log in replica.logs.items() if origin.node in self._left and log.head.seq]
        with replica.writer.resumed():
            retirement.close(state, logs)

    def successors(self, replica: Replica) -> list[NodeId]:
        """Return the other present members that may write to a space, those with a disk first."""
        present = filter(self._quorum.is_present, self._holders(replica.name))
        return sorted((node for node in present if self._writes(node, replica)), key=self._rank)

    def _rank(self, node: NodeId) -> tuple[bool, NodeId]:
        return not self._quorum.has_disk(node), node

    def _writes(self, node: NodeId, replica: Replica) -> bool:
        rights = self._services.rights
        return rights is None or rights.writes(node, replica.title)

    def has_ended(self, origin: Origin) -> bool:
        """Whether the writer of a closed log is a visitor that is absent, and was not retired."""
        node = origin.node
        if self._decisions.is_retired(node) or self._services.network.table.is_present(node):
            return False
        return node in self._left or is_visitor(str(origin))

    # -- garbage collection ------------------------------------------------------------------------------------------

    def is_awaited(self, replica: Replica, actor: str) -> bool:
        """Whether tombstones must stay until ``actor`` has seen their removals."""
        origin = Origin.parse(actor)
        if self._quorum.counts(origin.node):
            return True
        if replica.doc.end_of(actor) is not None:
            # A round of garbage collection starts again if it awaits a log that was closed meanwhile. If it awaited
            # visitors that have ended, frequent visitors would keep it from ever finishing.
            return not self.has_ended(origin)
        if origin.node in self._left or self._decisions.is_retired(origin.node):
            return False
        # Only a side with a disk stops waiting at once, or both sides of a partition would collect the same garbage.
        if is_visitor(actor) and (self._services.has_disk or any(map(self._quorum.has_disk, self.successors(replica)))):
            return False
        return self._absences.lease_left_s(origin.node) > 0

    def _absent_logs(self) -> Iterator[tuple[Replica, Log]]:
        """Yield the open logs of the writers that are not present."""
        for replica in self._replicas.values():
            for origin, log in replica.logs.items():
                is_absent = origin.node != replica.state.node and not self._quorum.is_present(origin.node)
                if is_absent and log.head.seq and replica.doc.end_of(log.actor) is None:
                    yield replica, log

    # -- diagnosis ---------------------------------------------------------------------------------------------------

    def delays(self) -> list[dict[str, Any]]:
        """Return rows for ``node.explain()``: the nodes that delay clean-up, why, and in which spaces."""
        spaces: dict[tuple[str, NodeId], set[str]] = {}
        trust = self._services.trust
        for replica, log in self._absent_logs():
            node = log.slot.origin.node
            if trust is not None and trust.is_revoked(node):
                continue  # it cannot return, and clean-up closes its logs without it
            if self.is_awaited(replica, log.actor):
                spaces.setdefault(("absent", node), set()).add(replica.title)
            elif is_visitor(log.actor) and node not in self._left and not self._decisions.is_retired(node):
                spaces.setdefault(("unclosed", node), set()).add(replica.title)
        for replica in self._replicas.values():
            for node in self._holders(replica.name):
                if not self._quorum.is_present(node):
                    spaces.setdefault(("absent", node), set()).add(replica.title)
        return [
            {
                "kind": "cleanup",
                "id": str(node),
                "name": self._quorum.name_of(node),
                "reason": reason,
                "spaces": sorted(titles),
                "left_s": self._left_s(node) if reason == "absent" else None,
            }
            for (reason, node), titles in sorted(spaces.items())
        ]

    def _left_s(self, node: NodeId) -> float:
        """Return how much longer clean-up may wait for an absent node."""
        left_s = self._absences.lease_left_s(node)
        is_visit = self._quorum.counts(node) and not self._quorum.has_disk(node)
        return min(left_s, self._services.config.diskless_lease_s) if is_visit else left_s
