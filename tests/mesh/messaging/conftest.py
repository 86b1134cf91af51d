"""A world with a seed, for the tests of this room."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from gossamer.mesh.base.messages import Send
from gossamer.mesh.base.wire import encode
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.world import SimNode, World
from gossamer.transport.base import Lane
from tests import inside

Start = Callable[..., list[SimNode]]


@pytest.fixture
def world() -> Iterator[World]:
    with World(seed=11) as world:
        yield world


@pytest.fixture
def start(world: World) -> Start:
    """Spawn so many nodes, and let them find each other."""

    def spawn(count: int, **options: Any) -> list[SimNode]:
        nodes = list(world.spawn(count, **options))
        world.run_until(everybody_sees_everybody, within=10.0)
        return nodes

    return spawn


def fill(world: World, one: SimNode, other: SimNode) -> None:
    """Queue so much for ``other`` that nothing more finds room. The link has to be clogged."""
    link = inside.links(one.node)[other.node.id]
    for _ in range(2):  # the first time some of it leaves the lane at once, as far as a conduit takes it
        for size in (200_000, 1000, 1):
            while link.try_send(Lane.DIRECT, encode(Send(bytes(size)))):
                pass
        world.run_for(0.01)
