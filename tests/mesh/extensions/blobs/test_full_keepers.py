"""Keepers that are short of room."""

from __future__ import annotations

import asyncio

import pytest

from gossamer import BlobsFull, NodeConfig, StateConfig
from gossamer.sim import World
from tests.inside import announce
from tests.mesh.extensions.blobs.disks import holders, noise

MIB = 1 << 20
SMALL = NodeConfig(state=StateConfig(blob_bytes_max=MIB))
DATA = [noise(each, MIB // 10) for each in range(8)]


@pytest.mark.parametrize("size", [MIB // 4, 2 * MIB])
def test_a_blob_that_cannot_fit_is_not_sent_and_costs_no_copy(world: World, size: int) -> None:
    nodes = world.spawn(2, config=SMALL)
    world.run_for(1.0)
    for each in DATA:
        world.run(nodes[0].node.blobs.put(each))
    before = world.stats["frames"]["bytes"]
    with pytest.raises(BlobsFull):
        world.run(nodes[0].node.blobs.put(noise(99, size)))
    assert world.stats["frames"]["bytes"] - before < 3000
    world.run_for(10.0)
    assert all(holders(nodes, each) == nodes for each in DATA)


def test_a_blob_that_fits_when_it_is_compressed_is_taken(world: World) -> None:
    nodes = world.spawn(2, config=SMALL)
    world.run_for(1.0)
    assert world.run(nodes[0].node.blobs.put(bytes(3 * MIB))).copies == 2


def test_of_two_uploads_that_do_not_fit_together_one_succeeds(world: World) -> None:
    (only,) = world.spawn(1, config=SMALL)

    async def put() -> list[object]:
        puts = [only.node.blobs.put(noise(each, MIB * 9 // 10)) for each in range(2)]
        return await asyncio.gather(*puts, return_exceptions=True)

    assert sorted(type(each).__name__ for each in world.run(put())) == ["BlobRef", "BlobsFull"]


def test_evicted_copies_come_back_when_there_is_room(world: World) -> None:
    nodes = world.spawn(2, config=SMALL)
    world.run_for(1.0)
    blobs = nodes[0].node.blobs
    for each in DATA:
        world.run(blobs.put(each))
    large = world.run(blobs.put(noise(99, MIB * 18 // 100)))
    world.run_for(70.0)
    assert sorted({len(holders(nodes, each)) for each in DATA}) == [1, 2]
    before = world.stats["frames"]["bytes"]
    world.run_for(130.0)
    assert world.stats["frames"]["bytes"] - before < MIB // 10  # no copy goes to and fro
    world.run(blobs.delete(large))
    world.run_for(70.0)
    assert all(holders(nodes, each) == nodes for each in DATA)


@pytest.mark.parametrize("why", ["limit", "failing disk"])
def test_the_copies_that_one_member_cannot_take_go_to_others(world: World, why: str) -> None:
    (full,) = world.spawn(1, config=NodeConfig(state=StateConfig(blob_bytes_max=1000 if why == "limit" else MIB)))
    others = world.spawn(3)
    world.run_for(1.0)
    if why == "failing disk":
        full.failing_disk()
    for at, each in enumerate(DATA):
        assert world.run(world.nodes[at % 4].node.blobs.put(each)).copies == len(holders(others, each)) == 2
    others.pop().kill()
    world.run_for(20.0)
    assert all(holders(others, each) == others for each in DATA)


def test_a_put_names_the_members_whose_disks_are_full(world: World) -> None:
    nodes = world.spawn(2)
    world.run_for(1.0)
    with nodes[0].failing_disk(), nodes[1].failing_disk(), pytest.raises(BlobsFull) as refused:
        world.run(nodes[0].node.blobs.put(DATA[0]))
    assert {*refused.value.nodes} == {each.node.id for each in nodes}


def test_the_copies_on_a_full_member_stay_there(world: World) -> None:
    """If they moved, it would have room again, and they would move back."""
    nodes = world.spawn(3)
    world.run_for(1.0)
    for each in DATA:
        world.run(nodes[0].node.blobs.put(each))
    before = [holders(nodes, each) for each in DATA]
    announce(nodes[0].node, "full")
    world.run_for(70.0)
    assert [holders(nodes, each) for each in DATA] == before


def test_too_many_blobs_refuse_a_put_and_cost_no_stored_one(world: World) -> None:
    (only,) = world.spawn(1, config=NodeConfig(state=StateConfig(blob_bytes_max=20_000)))
    stored = {}
    with pytest.raises(BlobsFull):
        for number in range(100):
            data = b"%d" % number
            stored[data] = world.run(only.node.blobs.put(data, keep=100.0))
    world.run_for(60.0)
    assert len(stored) > 10
    assert [world.run(only.node.blobs.get(ref)) for ref in stored.values()] == [*stored]
    assert all(holders([only], data) for data in stored)
    world.run_for(60.0)
    world.run(only.node.blobs.put(b"after their expiry"))
