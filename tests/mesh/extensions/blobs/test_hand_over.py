"""Nodes that stop in order give their blobs to the members that stay."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import KeepersUnreachable, NodeConfig, StateConfig
from gossamer.mesh.extensions.blobs.extension import BlobsExtension
from gossamer.sim import World
from gossamer.sim.node import SimNode
from tests.inside import announce, blob_shard
from tests.mesh.extensions.blobs.disks import damage, holders, noise

DATA = [noise(each, 200_000 if each < 2 else 3000) for each in range(12)]


def stop(world: World, delays: dict[SimNode[Any], float]) -> float:
    """Stop each node after its delay; the seconds that this took."""

    async def leave(node: SimNode[Any]) -> None:
        await asyncio.sleep(delays[node])
        await node.node.stop()

    stops = [world.start_in(each, leave(each)) for each in delays]
    took = world.run_until(lambda: all(each.done() for each in stops), within=60.0)
    for each in delays:
        each.exit()
    return took


def hand_over(world: World, node: SimNode[Any], seconds: float) -> list[str]:
    """Hand the blobs over without ending the node, and return the report."""
    shard = blob_shard(node.node)
    world.run_in(node, shard.hand_over(shard.context.clock() + seconds))
    return shard.context.left_behind


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [each.getMessage() for each in caplog.records if "this node stops" in each.getMessage()]


@pytest.mark.slow
@given(
    seed=st.integers(0, 1000),
    delays=st.lists(st.sampled_from([0.0, 0.001, 0.003, 0.01, 0.03, 0.3, 0.6]), min_size=8, max_size=8),
    data=st.sampled_from(["data", None]),
)
@settings(max_examples=12, deadline=None)
def test_eight_of_ten_nodes_stop_and_nothing_is_lost(seed: int, delays: list[float], data: str | None) -> None:
    with World(seed=seed) as world:
        leaving, staying = world.spawn(8, data=data), world.spawn(2, data=data)
        world.run_for(3.0)
        one = staying[0].node
        refs = [world.run(one.blobs.put(each, 1 + at % 2)) for at, each in enumerate(DATA)]
        assert stop(world, dict(zip(leaving, delays, strict=True))) < 3.0
        assert [world.run(one.blobs.get(each)) for each in refs] == DATA


def test_a_member_with_a_disk_hands_nothing_to_one_without(world: World, caplog) -> None:
    (server,), (script,) = world.spawn(1), world.spawn(1, data=None)
    world.run_for(1.0)
    ref = world.run(server.node.blobs.put(DATA[0]))
    server.stop()
    assert not warnings(caplog)
    for call in (script.node.blobs.get(ref), script.node.blobs.delete(ref)):
        with pytest.raises(KeepersUnreachable):
            world.run(call)
    server.restart()
    world.run_for(3.0)
    assert world.run(script.node.blobs.get(ref)) == DATA[0]


def test_a_node_that_restarts_sends_only_last_copies(world: World) -> None:
    leaving, *others = world.spawn(3)
    world.run_for(1.0)
    for index, data in enumerate(DATA):
        world.run(leaving.node.blobs.put(data, 1 + index % 2))
    before = [len(holders(others, data)) for data in DATA]
    assert 0 in before and 1 in before[1::2]
    BlobsExtension.of(leaving.node).is_restarting = True
    leaving.stop()
    assert [len(holders(others, data)) for data in DATA] == [max(1, count) for count in before]


def test_all_copies_are_made_before_the_node_ends(world: World) -> None:
    leaving, *others = world.spawn(4)
    world.run_for(1.0)
    for each in DATA:
        world.run(leaving.node.blobs.put(each))
    leaving.stop()
    assert all(len(holders(others, each)) == 2 for each in DATA)


@pytest.mark.parametrize("count", [1, 3])
def test_a_stop_is_quick_if_all_stop_or_nothing_has_to_move(world: World, count: int, caplog) -> None:
    nodes = world.spawn(3)
    world.run_for(1.0)
    refs = [world.run(nodes[0].node.blobs.put(each, 3)) for each in DATA]
    assert stop(world, dict.fromkeys(nodes[:count], 0.0)) < 0.5
    assert not warnings(caplog)
    nodes[0].restart()
    assert [world.run(nodes[0].node.blobs.get(each)) for each in refs] == DATA


@pytest.mark.parametrize("obstacle", ["no room", "failing disk", "frozen", "slow"])
def test_what_cannot_be_handed_over_stays_and_is_counted(world: World, obstacle: str) -> None:
    (leaving,) = world.spawn(1)
    ref = world.run(leaving.node.blobs.put(noise(1, 2_000_000)))
    limit = 1 << 20 if obstacle == "no room" else 1 << 30
    (other,) = world.spawn(1, config=NodeConfig(state=StateConfig(blob_bytes_max=limit)))
    world.run(leaving.node.wait_for_members(2))
    {"failing disk": other.failing_disk, "frozen": other.pause, "slow": lambda: other.slow_disk(2.0)}.get(
        obstacle, lambda: None
    )()
    began = world.now
    (warning,) = hand_over(world, leaving, 8.0)
    assert world.now - began < (6.0 if obstacle in ("no room", "failing disk") else 8.1)
    assert "1 of this node's blobs (2000013 bytes): they stay on its disk" in warning
    assert len(world.run(leaving.node.blobs.get(ref))) == 2_000_000


def test_a_slow_hand_over_continues_while_it_makes_progress(world: World) -> None:
    (leaving,) = world.spawn(1)
    world.run(leaving.node.blobs.put(data := noise(1, 4_000_000)))
    (other,) = world.spawn(1)
    world.run(leaving.node.wait_for_members(2))
    other.slow_disk(0.5)
    began = world.now
    assert not hand_over(world, leaving, 120.0)
    assert world.now - began > 6.0 and holders([other], data)


def test_copies_that_are_damaged_in_different_places_are_handed_over(world: World) -> None:
    nodes = world.spawn(3)
    world.run_for(1.0)
    ref = world.run(nodes[0].node.blobs.put(data := noise(1, 400_000)))
    leaving = holders(nodes, data)
    for place, each in enumerate(leaving, 2):
        damage(each, ref, place)
    stop(world, dict.fromkeys(leaving, 0.0))
    assert len(holders([each for each in nodes if each.alive], data)) == 1


@pytest.mark.parametrize("status", ["stopping", "full"])
def test_a_member_that_stops_or_is_full_gets_no_new_copy(world: World, status: str) -> None:
    one, *others = world.spawn(3)
    world.run_for(1.0)
    announce(one.node, status)
    world.run_for(1.0)
    for at, each in enumerate(DATA):
        assert world.run(world.nodes[at % 3].node.blobs.put(each, 3)).copies == 2
    world.run_for(70.0)
    assert not any(holders([one], each) for each in DATA)
    for each in others:
        each.stop()
    assert world.run(one.node.blobs.put(b"no other member can take it")).copies == 1


@pytest.mark.parametrize("data", [None, "data"])
def test_a_script_that_puts_and_exits_loses_nothing(world: World, data: str | None) -> None:
    nodes = world.spawn(3)
    world.run_for(1.0)
    (script,) = world.spawn(1, data=data, bootstrap=nodes[0].node.addresses, discovery=False)
    ref = world.run_in(script, script.node.blobs.put(DATA[0]))
    script.kill()
    assert ref.copies == 2 and world.run(nodes[1].node.blobs.get(ref)) == DATA[0]


def test_a_node_without_a_disk_that_reaches_no_member_raises(world: World) -> None:
    (server,) = world.spawn(1)
    joins = {"bootstrap": server.node.addresses, "discovery": False}
    server.stop()
    (bare,), (able,) = world.spawn(1, data=None, **joins), world.spawn(1, **joins)
    ref = world.run_in(able, able.node.blobs.put(b"tea"))
    assert ref.copies == 1
    for call in (bare.node.blobs.put(b"tea"), bare.node.blobs.get(ref), bare.node.blobs.delete(ref)):
        with pytest.raises(KeepersUnreachable, match="data directory"):
            world.run_in(bare, call)
