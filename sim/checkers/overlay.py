"""Checks the overlay: both ends hold each link, and the links connect all members."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from gossamer.sim.node import SimNode
    from gossamer.sim.world import World
    from gossamer.transport.identity import NodeId


def _neighbours(node: SimNode) -> set[NodeId]:
    """Return the peers of ``node``, except those that it is linked to only on demand."""
    return set(node.inside.dialer.links).difference(node.inside.delivery.out.link_soon.cache.links)


def _links(world: World) -> dict[str, set[str]]:
    live = [node for node in world.nodes if node.is_member]
    names = {node.node.id: node.name for node in live}
    return {node.name: {names[peer] for peer in _neighbours(node) if peer in names} for node in live}


class Connected:
    """The condition that all links are symmetric and form one component.

    Wait for it with ``world.run_until``, since the two ends of a link do not open or close at the same moment.
    """

    name = "connected"

    def __call__(self, world: World) -> bool:
        return not self.explain(world)

    def explain(self, world: World) -> str:
        """Describe what is wrong with the links, or return an empty string."""
        links = _links(world)
        for name, peers in links.items():
            for peer in sorted(peers):
                if name not in links[peer]:
                    return f"{name} has a link to {peer}, which has none to {name}"
        reached: set[str] = set()
        frontier = list(links)[:1]
        while frontier:
            name = frontier.pop()
            if name not in reached:
                reached.add(name)
                frontier += sorted(links[name])
        missing = sorted(links.keys() - reached)
        return f"no route to {', '.join(missing)}" if missing else ""


connected = Connected()
