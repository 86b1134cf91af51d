"""Blobs on damaged disks."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import BlobDamaged, UnknownBlob
from gossamer.mesh.extensions.blobs.chunks import CHUNK_BYTES
from gossamer.mesh.extensions.blobs.scrubber import SCRUB_AFTER_S
from gossamer.sim import World
from tests.mesh.extensions.blobs.disks import HEADER, damage, holders, is_sound, noise

DATA = noise(1, 2 * CHUNK_BYTES + 2000)
PARTS = (2, 3, 4)


@pytest.mark.slow
@given(
    parts=st.lists(st.sampled_from([(), (0,), (1,)]), min_size=3, max_size=3),
    others=st.lists(st.sets(st.sampled_from([HEADER, 1])), min_size=2, max_size=2),
    restarts=st.booleans(),
    is_uploaded_twice=st.booleans(),
)
@settings(max_examples=40, deadline=None)
def test_a_blob_is_read_and_repaired_while_each_part_is_sound_somewhere(
    parts: list[tuple[int, ...]], others: list[set[int]], restarts: bool, is_uploaded_twice: bool
) -> None:
    with World(seed=1) as world:
        nodes = world.spawn(2)
        world.run_for(1.0)
        if is_uploaded_twice:  # so the copies have different chains
            with world.partition(nodes[:1], nodes[1:]):
                world.run_for(20.0)
                for each in nodes:
                    world.run(each.node.blobs.put(DATA))
            world.run_for(20.0)
        ref = world.run(nodes[0].node.blobs.put(DATA))
        for number, node in enumerate(nodes):
            damage(node, ref, *others[number], *(seq for seq, on in zip(PARTS, parts, strict=True) if number in on))
            if restarts:
                node.kill()
                node.restart()
        assert all(world.run(each.node.blobs.get(ref)) == DATA for each in nodes)
        world.run_until(lambda: all(map(is_sound, nodes)), within=SCRUB_AFTER_S + 10.0)
        nodes[0].kill()
        assert world.run(nodes[1].node.blobs.get(ref)) == DATA


@pytest.mark.parametrize("data", [b"it is stored in its header", DATA], ids=["small", "large"])
def test_a_damaged_header_is_logged_and_replaced_without_a_reader(world: World, data: bytes, caplog) -> None:
    nodes = world.spawn(2)
    world.run_for(1.0)
    ref = world.run(nodes[0].node.blobs.put(data, keep=200.0))
    damage(nodes[0], ref, HEADER)
    world.run_until(lambda: is_sound(nodes[0]), within=70.0)
    assert f"the copy of '{ref.hash}' on this disk is damaged" in caplog.text and holders(nodes, data) == nodes
    world.run_for(210.0 - world.now)
    assert not holders(nodes, data)


@pytest.mark.parametrize("places", [(3,), (HEADER, 3)])
@pytest.mark.parametrize("remedy", ["put", "delete"])
def test_a_lost_part_is_reported_until_the_blob_is_put_again_or_deleted(world: World, places, remedy: str) -> None:
    nodes = world.spawn(2)
    world.run_for(1.0)
    blobs = nodes[0].node.blobs
    ref = world.run(blobs.put(DATA))
    for each in nodes:
        damage(each, ref, *places)
    with pytest.raises(BlobDamaged):
        world.run(blobs.get(ref))
    if remedy == "put":
        assert world.run(blobs.put(DATA)).hash == ref.hash and holders(nodes, DATA) == nodes
        assert world.run(blobs.get(ref)) == DATA
    else:
        assert world.run(blobs.delete(ref.hash)) and not holders(nodes, DATA[:CHUNK_BYTES])
        with pytest.raises(UnknownBlob):
            world.run(blobs.get(ref))
    assert all(map(is_sound, nodes))


@pytest.mark.parametrize("is_put_again", [False, True])
def test_a_tombstone_removes_a_copy_without_a_header_only_if_it_is_newer(world: World, is_put_again: bool) -> None:
    """The tombstone of an earlier delete removed the sound parts of a later put; found by the scenario ``blobs``."""
    nodes = world.spawn(3)
    world.run_for(1.0)
    ref = world.run(nodes[0].node.blobs.put(DATA))
    keepers = holders(nodes, DATA)
    (third,) = [each for each in nodes if each not in keepers]
    if not is_put_again:
        keepers[0].kill()
    assert world.run(third.node.blobs.delete(ref))
    if is_put_again:
        third.kill()  # so it keeps its tombstone
        ref = world.run(keepers[0].node.blobs.put(DATA))
    for each in holders(nodes, DATA):
        damage(each, ref, HEADER)
    for each in nodes:
        if not each.alive:
            each.restart()
    world.run(third.node.wait_for_members(3))
    if is_put_again:
        assert world.run(third.node.blobs.get(ref)) == DATA
    else:
        with pytest.raises(UnknownBlob, match="it was deleted"):
            world.run(third.node.blobs.get(ref))
    world.run_for(70.0)
    assert bool(holders(nodes, DATA)) == is_put_again and all(map(is_sound, nodes))
