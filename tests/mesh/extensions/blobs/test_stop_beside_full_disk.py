"""A push restarts several keepers at once, and the one that stays may have a full disk."""

from __future__ import annotations

from random import Random

import pytest

from gossamer.mesh.extensions.blobs.repair import STALLED_S


@pytest.mark.parametrize("stopping", [1, 2, 3])
def test_keepers_do_not_wait_for_each_others_refused_copies(world, stopping):
    full, *others = world.spawn(1 + stopping)
    world.run_for(3)
    with full.failing_disk():
        for seed in range(40):
            world.run_in(others[0], others[0].node.blobs.put(Random(seed).randbytes(100)))
        stops = [world.start_in(host, host.node.stop()) for host in others]
        world.run_until(lambda: all(stop.done() for stop in stops), within=3 * STALLED_S)
