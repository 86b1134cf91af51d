"""Deleted blobs stay away, and can be put again."""

from __future__ import annotations

from contextlib import nullcontext
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import BlobNotDeleted, BlobRef, KeepersUnreachable, UnknownBlob
from gossamer.mesh.extensions.blobs.log import BLOB, FIRST, FOREVER_MS
from gossamer.mesh.extensions.blobs.wire import Append, Create, Extend, Header, Read, Row, encode
from gossamer.sim import World
from gossamer.sim.node import SimNode
from tests.inside import blob_shard, blob_store
from tests.mesh.extensions.blobs.disks import damage, holders, noise

DATA, DAY_S = noise(1), 86_400.0


async def listed(node) -> list[str]:
    return [str(each) async for each in node.blobs]


@pytest.mark.slow
@given(
    offsets=st.lists(st.sampled_from([0.0, -DAY_S, DAY_S]), min_size=4, max_size=4),
    steps=st.lists(st.tuples(st.sampled_from(["put", "delete", "away"]), st.integers(0, 3)), max_size=10),
    pause_s=st.sampled_from([0.0, 3.0]),
)
@settings(max_examples=40, deadline=None)
def test_the_last_put_or_delete_counts_whatever_the_clocks_and_whichever_node_is_away(
    offsets: list[float], steps: list[tuple[str, int]], pause_s: float
) -> None:
    with World(seed=1) as world:
        nodes = world.spawn(4)
        for node, offset in zip(nodes, offsets, strict=True):
            node.skew(offset).asked = False
        world.run_for(1.0)
        ref, is_there = world.run(nodes[0].node.blobs.put(DATA)).hash, True

        def check() -> None:
            for each in [each.node for each in nodes if each.alive]:
                assert {name[: len(ref)] for name in world.run(listed(each))} == ({ref} if is_there else set())
                if is_there:
                    assert world.run(each.blobs.get(ref)) == DATA
                else:
                    with pytest.raises(UnknownBlob, match="it was deleted"):
                        world.run(each.blobs.get(ref))

        for what, number in [*steps, ("away", None)]:
            if what == "away":
                for each in nodes:
                    if not each.alive:
                        each.restart()
                world.run_for(3.0)
                if number is not None:
                    nodes[number].kill()
            elif nodes[number].alive:
                blobs = nodes[number].node.blobs
                if what == "put":
                    world.run(blobs.put(DATA))
                else:
                    assert world.run(blobs.delete(ref)) or not is_there
                is_there = what == "put"
            world.run_for(pause_s)
            check()
        world.run_for(5.0)
        assert len(holders(nodes, DATA)) == 2 * is_there


def test_a_tombstone_outlives_the_members_that_got_it(world: World) -> None:
    first = world.spawn(3)
    world.run_for(1.0)
    ref = world.run(first[0].node.blobs.put(DATA, 3))
    first[0].kill()
    assert world.run(first[1].node.blobs.delete(ref))
    (heir,) = world.spawn(1)
    world.run_for(0.1)
    for each in first[1:]:
        each.stop()
    first[0].restart()
    for each in (first[0], heir):
        with pytest.raises(UnknownBlob):
            world.run(each.node.blobs.get(ref))
    world.run_until(lambda: not holders(world.nodes[:1], DATA), within=5.0)


def test_a_delete_that_reaches_no_copy_raises(world: World) -> None:
    nodes = world.spawn(2)
    world.run_for(1.0)
    assert not world.run(nodes[0].node.blobs.delete("blob-" + "a" * 32))
    ref = world.run(nodes[0].node.blobs.put(DATA, 1))
    (keeper,) = holders(nodes, DATA)
    (other,) = [each for each in nodes if each is not keeper]
    with keeper.failing_disk(), other.failing_disk(), pytest.raises(BlobNotDeleted, match="cannot write"):
        world.run(other.node.blobs.delete(ref))
    assert world.run(other.node.blobs.get(ref)) == DATA
    keeper.kill()
    with pytest.raises(KeepersUnreachable):
        world.run(other.node.blobs.delete(ref))


@pytest.mark.parametrize("end", ["stop", "kill", "failing_disk"])
def test_a_delete_that_no_disk_records_raises(world: World, end: str) -> None:
    (script,) = world.spawn(1, data=None)
    ref = world.run(script.node.blobs.put(DATA))
    (server,) = world.spawn(1)
    world.run(script.node.wait_for_members(2))
    world.run(script.node.blobs.put(DATA))
    assert all(ref.hash in blob_store(each.node).sizes for each in world.nodes)
    getattr(server, end)()
    with pytest.raises(BlobNotDeleted if end == "failing_disk" else KeepersUnreachable):
        world.run(script.node.blobs.delete(ref))
    assert world.run(script.node.blobs.get(ref)) == DATA


def test_a_mesh_without_disks_deletes_while_a_member_is_down(world: World) -> None:
    one, other = world.spawn(2, data=None)
    world.run_for(1.0)
    ref = world.run(one.node.blobs.put(DATA))
    other.kill()
    world.run_for(20.0)
    assert world.run(one.node.blobs.delete(ref))


def test_a_restarted_node_waits_for_the_members_on_its_disk_until_they_are_retired(world: World) -> None:
    nodes = world.spawn(2)
    world.run_for(1.0)
    ref = world.run(nodes[0].node.blobs.put(DATA, 1))
    (keeper,) = holders(nodes, DATA)
    (other,) = [each for each in nodes if each is not keeper]
    id = keeper.node.id
    for each in nodes:
        each.kill()
    other.restart()
    for call in (other.node.blobs.get, other.node.blobs.delete):
        with pytest.raises(KeepersUnreachable) as raised:
            world.run(call(ref))
        assert raised.value.nodes == (id,)
    other.node.retire(id)
    world.run_for(1.0)
    with pytest.raises(UnknownBlob):
        world.run(other.node.blobs.get(ref))


@pytest.mark.parametrize("seed", range(3))
def test_a_delete_outlasts_any_absence_and_any_change_of_keepers(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.blobs.repair.TOMBSTONES_AT_ONCE", 2, raising=False)
    rng = Random(seed)
    contents = [noise(number, rng.choice([40, 3000])) for number in range(5)]
    with World(seed=seed, skip_idle=True) as world:
        laptop, *keepers = world.spawn(rng.randint(2, 3))
        world.run_for(5.0)
        refs = [world.run(keepers[0].node.blobs.put(data, 3)) for data in contents]
        laptop.crash()
        world.run_for(10.0)
        for ref in refs[1:]:
            assert world.run(keepers[0].node.blobs.delete(ref))
        for event in rng.sample(["restart", "replace", "wait"], 3):
            if event == "restart":
                for keeper in keepers:
                    keeper.crash()
                    keeper.restart()
            elif event == "replace":
                heirs = world.spawn(1)
                world.run_for(0.1)
                for keeper in keepers:
                    keeper.stop()
                keepers = heirs
            world.run_for(rng.choice([35, 1000]) * DAY_S if event == "wait" else 10.0)
        laptop.restart()
        world.run(laptop.node.wait_for_members(1 + len(keepers)))
        assert world.run(listed(laptop.node)) == world.run(listed(keepers[0].node)) == [str(refs[0])]
        world.run_for(70.0)
        assert not any(holders([laptop, *keepers], data) for data in contents[1:])
        with pytest.raises(UnknownBlob, match="it was deleted"):
            world.run(laptop.node.blobs.get(refs[1]))
        again = world.run(laptop.node.blobs.put(contents[1]))
        world.run_for(70.0)
        assert world.run(keepers[0].node.blobs.get(again)) == contents[1]


@pytest.mark.slow
def test_a_delete_outlasts_any_number_of_later_ones_without_using_memory(world: World) -> None:
    server, laptop = world.spawn(2)
    world.run_for(1.0)
    ref = world.run(server.node.blobs.put(DATA))
    laptop.crash()
    world.run(server.node.blobs.delete(ref))
    world.run_for(2.0)
    deletes = [
        Extend(Header(BLOB, f"blob-{number:032}", 2, (1, ""), seq=1, until_ms=FOREVER_MS), 0, b"", [FIRST])
        for number in range(20_001)
    ]
    world.run_in(server, blob_shard(server.node).keeper.ask([*deletes], server.node.id))
    world.run_for(5.0)
    assert not blob_store(server.node).sizes
    assert not [*blob_store(server.node).open()]
    laptop.restart()
    world.run_until(lambda: not holders([laptop], DATA), within=60.0)


def test_a_tombstone_of_an_earlier_format_no_longer_expires() -> None:
    with World(seed=1, skip_idle=True) as world:
        (only,) = world.spawn(1)
        id = "blob-" + "a" * 32
        old = Header(BLOB, id, 2, (7, ""), seq=1, chain=FIRST.chain, until_ms=1)
        buffer = blob_store(only.node).buffer
        world.run_for(1.0)
        buffer.set(f"o/{id}", encode(Row(old, [FIRST])))
        world.run_in(only, buffer.written())
        for _ in range(2):
            only.stop()
            only.restart()
            world.run_for(35 * DAY_S)
            with pytest.raises(UnknownBlob, match=": it was deleted"):
                world.run(only.node.blobs.get(id))
        assert not [*blob_store(only.node).open()]


def test_a_tombstone_stops_a_stale_copy(world: World) -> None:
    (only,) = world.spawn(1)
    ref = world.run(only.node.blobs.put(DATA))
    keeper = blob_shard(only.node).keeper
    (copy,) = world.run(keeper.ask([Read(ref.hash, 0)], only.node.id))
    world.run(only.node.blobs.delete(ref))
    world.run(keeper.ask([Extend(copy.header, 0, b"", copy.lines, copy.now_ms)], only.node.id))
    assert world.run(listed(only.node)) == []


def test_a_blob_that_was_put_again_is_not_reported_as_deleted_while_its_keepers_are_away(world: World) -> None:
    nodes = world.spawn(3)
    world.run_for(1.0)
    ref = world.run(nodes[0].node.blobs.put(DATA))
    world.run(nodes[0].node.blobs.delete(ref))
    world.run(nodes[0].node.blobs.put(DATA))
    for each in holders(nodes, DATA):
        each.kill()
    (third,) = [each.node for each in nodes if each.alive]
    for call in (third.blobs.get, third.blobs.delete):
        with pytest.raises(KeepersUnreachable):
            world.run(call(ref))


@pytest.mark.parametrize(("copies", "data"), [(1, noise(2, 40)), (3, DATA)], ids=["small", "large"])
@pytest.mark.parametrize("returns", ["before the put", "before the end", "after the end", "to an heir"])
def test_a_copy_from_before_a_delete_does_not_prolong_a_later_put(
    world: World, returns: str, copies: int, data: bytes
) -> None:
    *stay, away = world.spawn(3)
    world.run_for(1.0)
    blobs = stay[0].node.blobs
    ref = world.run(blobs.put(data, 3))
    away.crash()
    world.run_for(10.0)
    assert world.run(blobs.delete(ref))
    if returns == "before the put":
        away.restart()
        world.run(away.node.wait_for_members(3))
    ref = world.run(blobs.put(data, copies, keep=20))
    if returns == "before the end":
        away.restart()
    elif returns == "to an heir":
        blobs = world.spawn(1)[0].node.blobs
        world.run_for(1.0)
        for each in stay:
            each.stop()
    world.run_for(10.0)
    assert world.run(blobs.get(ref)) == data
    world.run_for(15.0)
    if not away.alive:
        away.restart()
    world.run_for(5.0)
    with pytest.raises(UnknownBlob):
        world.run(blobs.get(ref))
    assert not holders([each for each in world.nodes if each.alive], data)


def test_a_put_that_repairs_a_copy_from_before_a_delete_gives_it_the_new_time(world: World) -> None:
    stays, away = world.spawn(2)
    world.run_for(1.0)
    ref = world.run(stays.node.blobs.put(DATA))
    away.kill()
    damage(away, ref, 2)
    world.run(stays.node.blobs.delete(ref))
    away.restart()
    world.run(away.node.wait_for_members(2))
    blob_store(away.node).damaged.add(ref.hash)  # as after a read
    world.run(stays.node.blobs.put(DATA, keep=20))
    world.run_for(25.0)
    assert not holders(world.nodes, DATA)


@pytest.mark.parametrize("put", ["abandoned", "behind a cut"])
def test_a_delete_outlasts_a_put_that_fails_or_does_not_see_it(world: World, monkeypatch, put: str) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.blobs.keeper.ABANDONED_S", 5.0)
    stays, away = world.spawn(2)
    world.run_for(1.0)
    ref = world.run(stays.node.blobs.put(DATA))
    away.kill()
    world.run(stays.node.blobs.delete(ref))
    if put == "abandoned":
        part = Append(ref.hash, (FOREVER_MS, "gone"), 1, b"", [b"part"], {}, 0, 0)
        world.run_in(stays, blob_shard(stays.node).keeper.ask([part], stays.node.id))
    else:
        stays.kill()
        (other,) = world.spawn(1)
        world.run(other.node.blobs.put(DATA, 1, keep=20))
        stays.restart()
    world.run_for(30.0)
    away.restart()
    world.run_for(5.0)
    assert not holders(world.nodes, DATA)


def put_alone_and_stop(world: World, shop: SimNode, office: SimNode) -> BlobRef:
    """Leave the only copy on the stopped shop. A hub tells the office that the shop has stopped gracefully."""
    world.spawn(names=["hub"], data=None)
    world.run_for(5)
    office.stop()
    ref = world.run_in(shop, shop.node.blobs.put(DATA))
    shop.stop()
    office.restart()
    world.run_for(10)
    return ref


@pytest.mark.parametrize("by_hash", [False, True])
@pytest.mark.parametrize("case", ["keeper", "device", "put again"])
def test_a_delete_takes_effect_when_a_keeper_that_stopped_alone_returns(world: World, case: str, by_hash: bool) -> None:
    (office,) = world.spawn(names=["office"])
    if case == "put again":
        first = world.run_in(office, office.node.blobs.put(DATA))
        assert world.run_in(office, office.node.blobs.delete(first.hash))
    (shop,) = world.spawn(names=["shop"], keeper=case != "device")
    ref = put_alone_and_stop(world, shop, office)
    assert not world.run_in(office, office.node.blobs.delete(ref.hash if by_hash else ref))
    shop.restart()
    world.run_for(70)
    assert not holders([shop, office], DATA)


def test_a_delete_that_finds_nothing_spares_a_later_put_whatever_its_clock(world: World) -> None:
    shop, office = world.spawn(names=["shop", "office"])
    office.skew(DAY_S)
    ref = put_alone_and_stop(world, shop, office)
    world.run_in(office, office.node.blobs.delete(ref))
    office.stop()
    shop.restart()
    again = world.run_in(shop, shop.node.blobs.put(DATA))
    office.restart()
    world.run_for(70)
    assert world.run_in(office, office.node.blobs.get(again)) == DATA


@pytest.mark.parametrize("end", ["stop", "crash"])
def test_a_delete_that_finds_only_reserved_space_reports_no_success(world: World, end: str) -> None:
    """It returned True, but its tombstone was older than the copy of the offline keeper."""
    shop, office = world.spawn(names=["shop", "office"])
    ref = put_alone_and_stop(world, shop, office)
    if end == "crash":
        office.stop()
        shop.restart()
        world.run_for(5)
        shop.crash()
        office.restart()
        world.run_for(10)
    reservation = Create(BLOB, ref.hash, 2, b"", {"size": ref.size}, ref.size)
    world.run_in(office, blob_shard(office.node).keeper.ask([reservation], office.node.id))
    with pytest.raises(KeepersUnreachable) if end == "crash" else nullcontext():
        assert not world.run_in(office, office.node.blobs.delete(ref))
