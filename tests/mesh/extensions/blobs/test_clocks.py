"""Each keeper measures the time to keep a blob with its own clock."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import UnknownBlob
from gossamer.sim import World
from tests.mesh.extensions.blobs.disks import holders, noise

DATA, DAY_S = noise(1), 86_400.0


@pytest.mark.slow
@given(st.lists(st.sampled_from([0.0, -DAY_S, DAY_S, -45.0, 45.0]), min_size=5, max_size=5))
@settings(max_examples=12, deadline=None)
def test_the_time_is_kept_whatever_the_clocks_also_when_copies_move(offsets: list[float]) -> None:
    with World(seed=1) as world:
        nodes = world.spawn(4) + world.spawn(1, data=None)
        for node, offset in zip(nodes, offsets, strict=True):
            node.skew(offset).asked = False
        world.run_for(1.0)
        one = nodes[4].node
        ref = world.run(one.blobs.put(DATA, keep=20.0))
        world.run(nodes[0].node.blobs.put(DATA, keep=40.0))
        ends = world.now + 40.0
        for each in holders(nodes, DATA):
            each.stop()
            world.run_for(10.0)
        world.run_for(ends - 2.0 - world.now)
        assert world.run(one.blobs.get(ref)) == DATA
        world.run_for(8.0)
        with pytest.raises(UnknownBlob):
            world.run(one.blobs.get(ref))


@pytest.mark.parametrize("jump_s", [DAY_S, 550.0, -DAY_S])
def test_a_clock_that_jumps_on_one_keeper_expires_nothing_on_the_others(world: World, jump_s: float) -> None:
    nodes = world.spawn(2)
    world.run_for(1.0)
    ref = world.run(nodes[0].node.blobs.put(DATA, 3, keep=600.0))
    with nodes[0].skew(jump_s):
        nodes += world.spawn(1)
        world.run_for(130.0)
        assert holders(nodes, DATA) == nodes
    for each in nodes[:2]:
        each.kill()
    assert world.run(nodes[2].node.blobs.get(ref)) == DATA
    nodes[2].kill()
    nodes[2].skew(800.0)  # a clock that was set back has not passed on a day
    nodes[2].restart()
    world.run_until(lambda: not holders(nodes[2:], DATA), within=5.0)
