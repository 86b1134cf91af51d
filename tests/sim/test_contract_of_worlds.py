"""The public names of the simulator, typed as an outsider would type them: the end of ``tests/test_contract.py``."""

from __future__ import annotations

import asyncio
from typing import assert_type

import pytest

from gossamer import Node, NodeConfig
from gossamer.sim import NeverFired, World, converged, scenario


def test_a_world_and_its_faults() -> None:
    with World(seed=7) as world:
        a, b, c = world.spawn(3, config=NodeConfig())
        assert world.nodes == [a, b, c] and [each.name for each in world.nodes] == ["n1", "n2", "n3"]
        assert_type(a.node, Node)
        world.run(a.node.wait_for_members(3, timeout=5.0))
        a.node.counter("hits").increment(3)  # between runs, time stands still
        old = b.node
        b.crash()
        world.run_for(1.0)
        b.restart()
        assert b.node is not old
        a.pause(0.5)
        c.skew(30.0)
        with world.partition([a], [b, c]):
            world.run_for(10.0)
        with world.latency(0.05), world.loss(0.05), world.bandwidth(1_000_000):
            world.run_for(5.0)
        one_way, clog = world.one_way(a, b), world.clog(b, c)
        world.run_for(5.0)
        one_way.remove()
        clog.remove()
        world.run_until(lambda: c.node.counter("hits").value == 3 and converged(world), within=10.0)
        stats = world.stats
        assert {"sent", "delayed", "cut", "lost"} <= set(stats["frames"]) & set(stats["datagrams"])
        assert all(stats["faults"][name] for name in ("crash", "pause", "partition", "one_way", "clog", "latency"))


def test_a_world_may_sleep_for_long() -> None:
    with World() as world:
        assert world.run(asyncio.sleep(10**6, "good morning")) == "good morning" and world.now == 10**6


def test_a_fault_nobody_felt_is_an_error() -> None:
    with pytest.raises(NeverFired, match="partition"), World(8) as world:
        a, b = world.spawn(2, discovery=False)
        world.partition([a], [b])


@scenario
def test_a_scenario_is_a_test_for_several_seeds(world: World) -> None:
    assert len(world.spawn(2)) == 2 and world.trace_hash
