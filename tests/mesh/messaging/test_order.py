"""The order of messages while their sender restarts or their path changes, and the last ones before a stop."""

from __future__ import annotations

import pytest

from mesh.messaging.topics import topiclogs
from sim.world import SimNode, World
from tests.mesh.messaging.conftest import Start
from tests.mesh.messaging.test_topics import Reader, publish


def publish_in_runs(world: World, node: SimNode, numbers: range) -> None:
    for number in numbers:
        node.stop()
        node.restart()
        world.run_in(node, publish(node, "t", [number]))
        world.run_for(0.5)


@pytest.mark.parametrize("in_cut", [2, 5])
def test_each_run_of_a_publisher_is_received_once_or_counted(
    world: World, start: Start, monkeypatch: pytest.MonkeyPatch, in_cut: int
) -> None:
    monkeypatch.setattr(topiclogs, "LIVES_MAX", 3)
    a, b, c = start(3)
    near, far = Reader(world, b, "t"), Reader(world, c, "t")
    world.run_for(2.0)
    publish_in_runs(world, a, range(4))
    with world.partition([c]):
        world.run_for(5.0)
        publish_in_runs(world, a, range(4, 4 + in_cut))
    late = Reader(world, world.spawn(1)[0], "t")
    world.run_for(15.0)
    assert (near.bodies, near.messages.dropped) == ([*range(4 + in_cut)], 0)
    assert len(set(far.bodies)) == len(far.bodies) == 4 + in_cut - far.messages.dropped
    assert not late.messages.dropped


@pytest.mark.parametrize("seed", range(3))
def test_runs_that_were_missed_in_a_cut_arrive_in_order(seed: int) -> None:
    with World(seed) as world:
        a, b, c, *far = world.spawn(5)
        readers = [Reader(world, each, "t") for each in far]
        world.run_for(3.0)
        world.latency(0.005)
        world.partition([a, b, c], far[1:])
        with world.partition([a, b, c], far[:1]):
            world.run_for(5.0)
            publish_in_runs(world, a, range(5))
        world.run_until(lambda _: all(len(each.got) == 5 for each in readers), within=40.0)
        assert [each.bodies for each in readers] == [[*range(5)]] * 2
