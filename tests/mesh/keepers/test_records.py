"""Kept records on the nodes of a world."""

from __future__ import annotations

import asyncio
from contextlib import aclosing

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from mesh import RecordFenced, UnknownRecord
from mesh.storage.blobs.base import Record
from sim import World
from tests.inside import record_readers, records


@pytest.fixture
def mesh(world: World):
    nodes = world.spawn(3)
    world.run_for(1.0)
    return nodes


def test_a_record_is_written_and_read_from_any_node(world: World, mesh) -> None:
    one, two, three = (records(each.node) for each in mesh)
    made = world.run(one.create("task", "t", {"n": 1}, head={"state": "pending"}))
    assert (made.seq, made.head, [each.body for each in made.entries]) == (1, {"state": "pending"}, [{"n": 1}])
    epoch = 1, str(mesh[1].node.id)
    assert world.run(two.claim("t", epoch)).seq == 1
    assert world.run(two.append("t", ["a", "b"], epoch=epoch, after=1, head={"state": "running"})) == 3
    assert world.run(two.append("t", ["a", "b"], epoch=epoch, after=1, head={"state": "running"})) == 3
    assert world.run(three.note("t", "wish", "pause")) == world.run(one.note("t", "wish", "cancel")) == "pause"
    found = world.run(three.read("t", 1))
    assert [(each.seq, each.epoch, each.body) for each in found.entries] == [(2, epoch, "a"), (3, epoch, "b")]
    assert (found.notes, found.head, found.is_closed) == ({"wish": "pause"}, {"state": "running"}, False)
    assert [each.id for each in one.list_local("task")] == ["t"]
    assert world.run(one.create("task", "t", {"n": 2}, head={})).seq == 3
    assert world.run(two.append("t", ["end"], epoch=epoch, after=3, head={"state": "done"}, close=True)) == 3
    found, silent = world.run(three.list("task"))
    assert [(each.id, each.head, each.is_closed) for each in found] == [("t", {"state": "done"}, True)] and not silent
    with pytest.raises(UnknownRecord):
        world.run(one.read("other"))


def test_a_replaced_owner_is_refused(world: World, mesh) -> None:
    one, two, three = (records(each.node) for each in mesh)
    world.run(one.create("task", "t", 1, head={}))
    world.run(one.claim("t", (1, "a")))
    world.run(two.claim("t", (2, "b")))
    with pytest.raises(RecordFenced):
        world.run(one.append("t", [2], epoch=(1, "a"), after=1, head={}))
    with pytest.raises(RecordFenced):
        world.run(three.claim("t", (1, "c")))


def test_readers_that_are_gone_are_not_remembered(world: World, mesh) -> None:
    """Nor those of a record that will never change: of it no news comes that would clear them away."""
    three = records(mesh[2].node)
    world.run(records(mesh[0].node).create("task", "t", 0, head={}))

    async def read() -> None:
        assert (await three.more("t", 0)).seq == 1
        async with aclosing(three.follow("t")) as changes:
            await anext(changes)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.1):
                await three.more("t", 1)
        assert record_readers(mesh[2].node) == {}

    world.run(read())


def test_a_follower_sees_every_entry_once(world: World, mesh) -> None:
    one, two, three = (records(each.node) for each in mesh)
    world.run(one.create("task", "t", 0, head={}))
    seen: list[Record] = []

    async def follow() -> None:
        async for each in three.follow("t"):
            seen.append(each)

    async def write() -> None:
        for number in range(1, 20):
            await two.append("t", [number], epoch=(1, "b"), after=number, head={}, close=number == 19)
            await asyncio.sleep(0.05)

    world.start_in(mesh[2], follow())
    world.start_in(mesh[1], write())
    world.run_until(lambda: bool(seen) and seen[-1].is_closed, within=10.0)
    assert [each.body for record in seen for each in record.entries] == list(range(20))


def test_a_restarted_node_goes_on(world: World, mesh) -> None:
    world.run(records(mesh[0].node).create("task", "t", 1, head={}))
    for each in mesh:
        each.crash()
    for each in mesh:
        each.restart()
    world.run_for(2.0)
    assert world.run(records(mesh[1].node).read("t")).seq == 1


def test_a_closed_record_is_forgotten_after_its_time_and_an_open_one_never(world: World, mesh) -> None:
    one = records(mesh[0].node)
    for id in ("short", "long", "open"):
        world.run(one.create("task", id, 1, head={}))
    for id, keep_s in (("short", 5), ("long", 50)):
        head = {"keep_s": keep_s}
        world.run(one.append(id, [2], epoch=(1, "a"), after=1, head=head, close=True))
    world.run_for(12.0)
    with pytest.raises(UnknownRecord):
        world.run(records(mesh[1].node).read("short"))
    assert [world.run(records(mesh[1].node).read(id)).seq for id in ("long", "open")] == [2, 1]
    world.run_for(50.0)
    assert [each.id for each in world.run(one.list("task"))[0]] == ["open"]


def test_there_are_only_so_many_closed_records(world: World, mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mesh.storage.blobs.shard.CLOSED_MAX", 10)
    one = records(mesh[0].node)
    for number in range(30):
        world.run(one.create("task", f"t{number:02}", 1, head={}))
        world.run(one.append(f"t{number:02}", [2], epoch=(1, "a"), after=1, head={}, close=number > 4))
        world.run_for(1.1)
    world.run_for(5.0)
    found = [each.id for each in world.run(one.list("task"))[0]]
    assert found[:5] == ["t00", "t01", "t02", "t03", "t04"] and found[-1] == "t29" and 13 <= len(found) <= 15


def test_a_node_without_a_disk_keeps_only_where_nobody_has_one(world: World) -> None:
    (bare,) = world.spawn(1, data=None)
    one = records(bare.node)
    world.run(one.create("task", "t", 1, head={}))
    assert one.keepers("t") == [bare.node.id]
    (able,) = world.spawn(1)
    world.run_until(lambda: one.keepers("t") == [able.node.id], within=5.0)
    world.run_until(lambda: not [*one.list_local("task")] and [*records(able.node).list_local("task")], within=5.0)
    assert world.run(one.read("t")).seq == 1


def test_a_follower_goes_on_when_the_keeper_that_tells_it_dies(world: World) -> None:
    nodes = world.spawn(5)
    world.run_for(1.0)
    keepers = records(nodes[0].node).keepers("t")
    outside = [each for each in nodes if each.node.id not in keepers]
    first = next(each for each in nodes if each.node.id == keepers[0])
    owner, reader = (records(each.node) for each in outside)
    world.run(owner.create("task", "t", 0, head={}))
    seen: list[Record] = []

    async def follow() -> None:
        async for each in reader.follow("t"):
            seen.append(each)

    async def write() -> None:
        for number in range(1, 30):
            await owner.append("t", [number], epoch=(1, "b"), after=number, head={}, close=number == 29)
            await asyncio.sleep(0.1)

    world.start_in(outside[1], follow())
    world.start_in(outside[0], write())
    world.run_for(1.5)
    first.kill()
    world.run_until(lambda: bool(seen) and seen[-1].is_closed, within=15.0)
    assert [each.body for record in seen for each in record.entries] == list(range(30))


def test_many_records_cost_no_task_and_no_memory_once_they_are_closed(world: World, mesh) -> None:
    one = records(mesh[0].node)

    async def work(number: int) -> None:
        await one.create("task", f"t{number}", 1, head={})
        await one.append(f"t{number}", [2], epoch=(1, "a"), after=1, head={}, close=True)

    async def all_of_them() -> int:
        before = len(asyncio.all_tasks())
        await asyncio.gather(*(work(number) for number in range(500)))
        await asyncio.sleep(5.0)
        return len(asyncio.all_tasks()) - before

    world.run(one.create("task", "first", 1, head={}))
    world.run(one.append("first", [2], epoch=(1, "a"), after=1, head={}, close=True))
    assert world.run(all_of_them()) <= 1
    assert not [*one.list_local("task")] and len(world.run(one.list("task"))[0]) == 501


def test_a_damaged_copy_is_replaced_by_another(world: World, mesh) -> None:
    one, bodies = records(mesh[0].node), ["a" * 900, "b" * 900]
    for id in ("open", "closed"):
        world.run(one.create("task", id, "first", head={}))
        world.run(one.append(id, bodies, epoch=(1, "a"), after=1, head={}, close=id == "closed"))
    assert mesh[1].rot(10_000, lambda table, key: b"mesh.records" not in key) >= 7
    mesh[1].crash("kept")
    mesh[1].restart()
    world.run_for(2.0)
    for _ in range(2):
        for each in mesh:
            for id in ("open", "closed"):
                assert [entry.body for entry in world.run(records(each.node).read(id)).entries] == ["first", *bodies]
        world.run_for(10.0)
    mesh[0].crash()
    mesh[2].crash()
    world.run_for(5.0)
    for id in ("open", "closed"):
        assert [entry.body for entry in world.run(records(mesh[1].node).read(id)).entries] == ["first", *bodies]


@pytest.mark.slow
@given(
    shape=st.sampled_from([(90_000, 0), (5000, 30), (700, 1000), (3, 160_000)]),
    owner=st.sampled_from(["a", "o" * 64]),
    notes=st.sampled_from([0, 3]),
)
@example(shape=(90_000, 0), owner="o" * 64, notes=3)
@example(shape=(3, 160_000), owner="o" * 64, notes=3)
@settings(max_examples=2, deadline=None)
def test_a_record_of_any_length_is_read_and_copied(shape: tuple[int, int], owner: str, notes: int) -> None:
    """Pages were measured by their bodies alone, and did not fit into a message."""
    (count, size), head = shape, {"text": "h" * 16_000}
    bodies = [bytes(size) if size else 0] * count
    with World(seed=1) as world:
        (first,), (bare,) = world.spawn(1), world.spawn(1, data=None)
        world.run_for(1.0)
        outside = records(bare.node)
        world.run(outside.create("test", "r", "first", head={}))
        world.run(outside.append("r", bodies, epoch=(1, owner), after=1, head=head))
        for number in range(notes):
            world.run(outside.note("r", f"note {number}", bytes(16_000)))
        (second,) = world.spawn(1)
        world.run_until(
            lambda: [each.seq for each in records(second.node).list_local("test")] == [count + 1], within=30.0
        )
        first.kill()
        assert [each.body for each in world.run(outside.claim("r", (2, owner))).entries] == ["first", *bodies]


def test_a_long_record_is_read_from_a_keeper_whose_pages_are_too_large(world: World, monkeypatch) -> None:
    """As those of protocol version 1 are."""
    monkeypatch.setattr("mesh.storage.blobs.record_store.encoded_size", lambda line: 1)
    _, (bare,) = world.spawn(1), world.spawn(1, data=None)
    world.run_for(1.0)
    outside = records(bare.node)
    world.run(outside.create("test", "r", 0, head={}))
    world.run(outside.append("r", range(1, 4000), epoch=(1, "o" * 64), after=1, head={}))
    assert [each.body for each in world.run(outside.read("r")).entries] == [*range(4000)]
