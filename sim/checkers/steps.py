"""Equal clocks, equal digests, at the steps themselves: whoever comes by a clock holds what all others held there.

Two nodes need not be there at the same moment: a table remembers the digest at each clock. A digest costs as much as
the keys that changed are large, so it is made after one change in ``ONE_IN`` (where the clock counts a multiple of it:
the same ones on every node), and in one run of ``THOROUGH_IN``, drawn from the seed, after every change.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sim.convergence import Diverged

if TYPE_CHECKING:
    from sim.node import SimNode
    from sim.world import World

ONE_IN, THOROUGH_IN = 7, 20
DIGESTS_MAX = 100_000  # remembered; past it those at the oldest clocks are forgotten


class Steps:
    """Watches one space of every node of a world, in all their lives."""

    def __init__(self, world: World, space: str = "main") -> None:
        self._world, self._space = world, space
        self._one_in = 1 if world.seed.stream("steps").randrange(THOROUGH_IN) == 0 else ONE_IN
        self._held: dict[tuple[tuple[str, int], ...], tuple[str, float, str]] = {}  # by clock: who, when, digest
        self.compared = 0
        world.on_start.append(self._on_start)
        for each in world.nodes:
            if each.is_member:
                self._on_start(each)

    def _on_start(self, node: SimNode) -> None:
        """Be told of each change of this life that may leave it: after it was applied, before anything else happens."""
        replica: Any = node.node.space(self._space)._replica
        room, writer, doc = replica.services, replica.writer, replica.doc
        feed = room.feed

        def fed(event: Any) -> None:
            feed(event)
            slot = getattr(event, "slot", None)
            if slot is not None and slot.stream == self._space and doc._clock[doc.index] == writer.own.saved.seq:
                self._changed(node.name, doc)  # else own writes are not durable: after a crash their clocks come again

        room.feed = fed

    def _changed(self, name: str, doc: Any) -> None:
        if sum(doc._clock) % self._one_in:
            return
        clock = tuple(sorted(doc.clock.items()))
        digest, now = doc.digest(), self._world.now
        other, when, known = self._held.setdefault(clock, (name, now, digest))
        if known != digest:
            raise Diverged(f"{other} at {when:.6f} s and {name} at {now:.6f} s had seen the same operations and held "
                           f"{known[:12]} and {digest[:12]}")  # fmt: skip
        self.compared += other != name
        if len(self._held) > DIGESTS_MAX:
            del self._held[next(iter(self._held))]
