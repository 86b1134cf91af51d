"""A topology for tests: sites behind NAT, which reach each other only through a read-only hub, at 256 kbit/s."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import combinations
from typing import Any

import pytest

from gossamer import AccessDenied
from gossamer.sim.base import shapes
from gossamer.sim.base.faults import Firewall, Rule
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.world import World

BYTES_PER_S = 32_000
MEET_WITHIN_S = 120.0


class Nat(Firewall):
    """The hub cannot dial a member. The members of one site can dial each other."""

    def covers(self, sender: str, receiver: str) -> bool:
        return sender == "hub" and super().covers(sender, receiver)


class Sites:
    """Stands in for the world of a workload, which sees only the members at the sites.

    ``layout`` has the names at each site. ``slow`` names those with a slow link, by default all.
    """

    def __init__(self, world: World, layout: Sequence[Sequence[str]], slow: Sequence[str] = (), **options: Any) -> None:
        self.world = world
        self.layout = layout
        self.names = [name for site in layout for name in site]
        self.stopped_alone: list[SimNode] = []  # offline members that had no other to hand over to
        self._options = {"discovery": False, **options}
        self._rng = world.seed.stream("sites")
        self._separation = world.partition(*layout)
        world.network.add(Nat(self.names))
        self._bandwidth = world.bandwidth(BYTES_PER_S, between=("hub", slow or self.names))
        world.latency(0.01, least=0.03, between=("hub", slow or self.names))
        (self.hub,) = world.spawn(names=["hub"], invite=world.invite("hub", "reader"), **self._options)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.world, name)

    @property
    def nodes(self) -> list[SimNode]:
        return [node for node in self.world.nodes if node is not self.hub]

    def spawn(self, names: Sequence[str] = (), role: Any = "writer", **options: Any) -> list[SimNode]:
        """Start these members, or all."""
        spawned = []
        for name in names or self.names:
            chosen = {**self._options, "bootstrap": self.hub.node.addresses, **options}
            if "invite" not in chosen:
                chosen["invite"] = self.world.invite(name, role)
            spawned += self.world.spawn(names=[name], **chosen)
        return spawned

    def partition(self, one: Iterable[SimNode], other: Iterable[SimNode]) -> Rule:
        """If the sides have all members, the hub takes the second side. Otherwise it would join them."""
        first = [node.name for node in one]
        second = [node.name for node in other]
        if len(first) + len(second) == len(self.nodes):
            return self.world.partition(first, [*second, "hub"])
        rule = self.world.partition(shapes.islands(first, second))
        rule.asked = False  # these members may be at different sites anyway
        return rule

    def meet(self) -> None:
        self.world.run_until(everybody_sees_everybody, within=MEET_WITHIN_S)

    def shifts(self, on_start: Callable[[SimNode], object] = lambda node: None) -> Iterator[list[SimNode]]:
        """Yield the members of each site while all other sites are switched off. Afterwards all are online."""
        for site in self._rng.sample(self.layout, len(self.layout)):
            working = [node for node in self.nodes if node.name in site]
            if not working:
                continue
            for node in self.nodes:
                if node.alive and node not in working:
                    self._switch_off(node)
            self.world.run_for(self._rng.choice((1.0, 10.0)))
            self._start(working, on_start)
            self.world.run_for(self._rng.choice((0.1, 6.0)))
            assert [node for node in self.nodes if node.alive] == working
            yield working
        self._start(self.nodes, on_start)

    def _switch_off(self, node: SimNode) -> None:
        end = self._rng.choice((node.stop, node.kill, node.crash))
        end()
        if end == node.stop and not any(other.alive for other in self.nodes):
            self.stopped_alone.append(node)

    def _start(self, nodes: list[SimNode], on_start: Callable[[SimNode], object]) -> None:
        self.stopped_alone = [node for node in self.stopped_alone if node not in nodes]
        for node in nodes:
            if not node.alive:
                node.restart()
                on_start(node)
        self.meet()

    def check_topology(self) -> None:
        """Check that the run has depended on the hub, and has met its limits."""
        assert self._separation.fired, "no member has tried to reach another site directly"
        assert self._bandwidth.fired, "no data has waited for a slow link"
        for one, other in combinations(self.layout, 2):
            assert not self.world.connections(one, other)
        with pytest.raises(AccessDenied):
            self.hub.node.counter("forbidden").increment()
