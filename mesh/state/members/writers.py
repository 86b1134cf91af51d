"""Closes the logs of departed visitors (diskless nodes).

A log cannot close itself. A visitor signs that it has left, and another member then closes its logs. The log of a
visitor that is only down stays open, since it may still be writing on the other side of a partition.
"""

from collections.abc import Callable, Mapping
from typing import Any

from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.base.visitors import is_visitor
from gossamer.mesh.state.members.decisions import Decisions
from gossamer.mesh.state.members.quorum import Quorum
from gossamer.mesh.state.replica.logs import retirement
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
        self._left: set[NodeId] = set()  # the visitors that have left, and are still in the member table
        self._timer: Timer | None = None
        self._is_closed = False

    def close(self) -> None:
        """Close the logs that are due now, because after a restart this node does not know who has left."""
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
            self._on_left()

    def members_changed(self) -> None:
        if self._is_closed:
            return
        left = self._services.network.table.left_for_good()
        if self._timer is None and not left <= self._left:
            env = self._services.env
            self._timer = env.call_at(env.mono() + CLOSE_AFTER_NS, self._on_left)
        self._left = left

    def clean_up(self) -> None:
        """Close any log that the responsible member has failed to close."""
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

    def delays(self) -> list[dict[str, Any]]:
        """Return rows for ``node.explain()``: the visitors that have not shut down cleanly, and left open logs."""
        spaces: dict[NodeId, set[str]] = {}
        for replica in self._replicas.values():
            for origin, log in replica.logs.items():
                is_open = log.head.seq and replica.doc.end_of(log.actor) is None
                if is_open and is_visitor(log.actor) and self._has_vanished(origin.node):
                    spaces.setdefault(origin.node, set()).add(replica.title)
        return [
            {
                "kind": "cleanup",
                "id": str(node),
                "name": self._quorum.name_of(node),
                "reason": "unclosed",
                "spaces": sorted(titles),
            }
            for node, titles in sorted(spaces.items())
        ]

    def _has_vanished(self, node: NodeId) -> bool:
        """Whether ``node`` no longer counts, and nothing will close its logs."""
        if node == self._services.identity.id or self._quorum.is_present(node) or self._quorum.counts(node):
            return False
        trust = self._services.trust
        is_revoked = trust is not None and trust.is_revoked(node)
        return not (node in self._left or is_revoked or self._decisions.is_retired(node))
