"""Three nodes that know each other."""

from __future__ import annotations

import pytest

from gossamer.sim import World


@pytest.fixture
def mesh(world: World):
    nodes = world.spawn(3)
    world.run_for(1.0)
    return nodes
