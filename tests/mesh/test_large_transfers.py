"""What peers pull, end to end: snapshots and logs larger than what is sent at once."""

from __future__ import annotations

from collections import Counter

import pytest

from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.core.snapshot_offers import UNUSED_NS
from gossamer.mesh.state.intake.block_fetches import REQUEST_BYTES_MAX, REQUESTS_AHEAD
from gossamer.mesh.state.intake.snapshot_transfers import SnapshotTransfers
from gossamer.sim.convergence import converged
from gossamer.sim.world import World
from gossamer.transport.base import SECOND, Lane
from gossamer.transport.link import EstablishedLink
from tests import inside

COMPACTING = NodeConfig(state=StateConfig(fold_frames=8, durable_every_s=0.3))


def large(world: World) -> int:
    """One node with a compacted space of more than two windows; its snapshot's size."""
    (a,) = world.spawn(1, config=COMPACTING)
    for number in range(24):
        a.node.register(f"r{number}").set(bytes(200 << 10))
        world.run_for(0.2)
    world.run_for(3.0)
    return inside.replica(a.node.space()).state.base.size


def test_a_large_snapshot_arrives_and_its_offers_end() -> None:
    with World(1) as world:
        size = large(world)
        assert size > 2 * REQUESTS_AHEAD * REQUEST_BYTES_MAX
        b, c = world.spawn(2, config=COMPACTING)
        world.run_until(converged, within=20.0)
        assert b.node.space("main").digest() == c.node.space("main").digest()
        world.run_until(lambda: not inside.replica(world.nodes[0].node.space()).state.base.pins, within=1.0)


def test_a_receiver_that_ignores_offers_may_ask_again(monkeypatch: pytest.MonkeyPatch) -> None:
    with World(2) as world:
        large(world)
        a = world.nodes[0]
        with monkeypatch.context() as deaf:
            deaf.setattr(SnapshotTransfers, "_fetch_chunks", lambda *_: None)
            (b,) = world.spawn(1, config=COMPACTING)
            world.run_for(3 * UNUSED_NS / SECOND)
            assert not b.node.space().value
        world.run_until(converged, within=60.0)
        assert inside.serving(a.node).waiting == 0


def test_many_small_frames_are_sent_over_many_turns_of_the_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    with World(3) as world:
        (a,) = world.spawn(1, config=NodeConfig(state=StateConfig(fold_frames=10_000)))
        for _ in range(1500):
            a.node.counter("n").increment()
            world.run_for(0.02)
        turns, send = Counter[int](), EstablishedLink.try_send

        def counted(link: EstablishedLink, lane: Lane, frame: bytes, urgent: bool = False) -> bool:
            turns[world.loop.steps] += lane is Lane.SYNC
            return send(link, lane, frame, urgent)

        monkeypatch.setattr(EstablishedLink, "try_send", counted)
        (b,) = world.spawn(1)
        world.run_until(lambda: b.node.counter("n").value == 1500, within=20.0)
        assert turns.total() >= 1500
        assert max(turns.values()) <= 256
