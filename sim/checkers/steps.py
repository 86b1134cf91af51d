"""Checks strong convergence as changes are applied: nodes with equal vector clocks must have equal digests.

The digest at each clock is remembered, so two nodes need not reach it at the same time. Digests are costly, so most
runs compute one only when the sum of the clock is a multiple of ``ONE_IN``, which selects the same clocks on all nodes.
One run in ``THOROUGH_IN`` computes one after every change.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from gossamer.sim.convergence import Diverged
from gossamer.transport.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from gossamer.sim.node import SimNode
    from gossamer.sim.world import World

ONE_IN = 7
THOROUGH_IN = 20
DIGESTS_MAX = 100_000  # beyond it the oldest are forgotten


class Steps:
    """Compares the digests of one space on all nodes, also across restarts."""

    def __init__(self, world: World, space: str = "main") -> None:
        self._world = world
        self._space = space
        self._one_in = 1 if world.seed.stream("steps").randrange(THOROUGH_IN) == 0 else ONE_IN
        # By clock: node, time and digest.
        self._held: BoundedDict[tuple[tuple[str, int], ...], tuple[str, float, str]] = BoundedDict(DIGESTS_MAX)
        self.compared = 0  # comparisons between two different nodes
        world.on_start.append(self._on_start)
        for node in world.nodes:
            if node.is_member:
                self._on_start(node)

    def _on_start(self, node: SimNode) -> None:
        """Observe each change of this process when the replica passes it on for gossip."""
        replica: Any = node.node.space(self._space)._replica
        services = replica.services
        writer = replica.writer
        doc = replica.doc
        feed = services.feed

        def feed_and_check(event: Any) -> None:
            feed(event)
            slot = getattr(event, "slot", None)
            # The node's own writes must all be on disk. Otherwise a crash lets it reach this clock with other writes.
            if slot is not None and slot.stream == self._space and doc._clock[doc.index] == writer.own.saved.seq:
                self._changed(node.name, doc)

        services.feed = feed_and_check

    def _changed(self, name: str, doc: Any) -> None:
        if sum(doc._clock) % self._one_in:
            return
        clock = tuple(sorted(doc.clock.items()))
        digest = doc.digest()
        now = self._world.now
        other, when, known = self._held.setdefault(clock, (name, now, digest))
        if known != digest:
            raise Diverged(
                f"replicas diverged: {other} at {when:.6f} s and {name} at {now:.6f} s had seen the same operations, "
                f"but had the digests {known[:12]} and {digest[:12]}"
            )
        self.compared += other != name
