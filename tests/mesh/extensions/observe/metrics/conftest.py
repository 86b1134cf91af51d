"""Three nodes, of which the second runs the kitchen."""

from __future__ import annotations

import pytest

from gossamer.sim import World
from gossamer.sim.node import SimNode
from tests.mesh.extensions.observe.metrics.sample_agent import kitchen


@pytest.fixture
def mesh(world: World) -> list[SimNode]:
    nodes = world.spawn(3)
    nodes[1].node.add(kitchen())
    world.run_until(lambda: all(each.node.agents() for each in nodes))
    return nodes
