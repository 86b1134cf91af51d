"""Groups: who belongs, and who hears what."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from gossamer.mesh.base.errors import SpaceReadOnly
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.world import World
from tests import inside
from tests.mesh.messaging.conftest import Start


def test_who_belongs_is_known_and_hears(world: World, start: Start) -> None:
    a, b, c = start(3)
    got: dict[str, list[Any]] = {each.name: [] for each in (a, b, c)}

    async def belong(node: SimNode) -> None:
        async with node.node.group("cooks") as group:
            async for message in group:
                got[node.name].append((message.body, message.sender))
                if message.body == "home":
                    break

    tasks = [world.start_in(each, belong(each)) for each in (a, b)]
    world.run_for(1.0)
    cooks = c.node.group("cooks")
    assert cooks.members() == sorted([a.node.id, b.node.id])
    world.run(cooks.send("dinner"))
    world.run_for(1.0)
    assert got == {a.name: [("dinner", c.node.id)], b.name: [("dinner", c.node.id)], c.name: []}
    b.crash()
    world.run_for(20.0)
    assert cooks.members() == [a.node.id]
    world.run(cooks.send("home"))
    world.run_for(1.0)
    assert tasks[0].done() and cooks.members() == []


def test_a_disk_that_refuses_at_either_end_leaves_no_reader_behind(world: World, start: Start) -> None:
    (a,) = start(1)

    async def belong(seconds: float) -> None:
        with pytest.raises(SpaceReadOnly):
            async with a.node.group("cooks"):
                await asyncio.sleep(seconds)

    belonging = world.start_in(a, belong(1.0))
    world.run_for(0.5)
    a.node.counter("n").increment()
    with a.failing_disk():
        world.run_until(belonging.done, within=2.0)
        world.run(belong(0.0))
        assert not inside.readers(inside.topics(a.node)).is_any


def test_a_name_that_is_no_level_is_refused(world: World, start: Start) -> None:
    (a,) = start(1)
    for wrong in ("", "a*", "a..b"):
        with pytest.raises(ValueError):
            a.node.group(wrong)


def test_it_belongs_until_its_last_reader_leaves(world: World, start: Start) -> None:
    """The first reader that ended took the node out for the other as well."""
    a, b = start(2)
    ends = [asyncio.Event(), asyncio.Event()]

    async def read(end: asyncio.Event) -> None:
        async with a.node.group("cooks"):
            await end.wait()

    for end in ends:
        world.start_in(a, read(end))
    for end, left in zip(ends, ([a.node.id], []), strict=True):
        world.run_for(1.0)
        assert b.node.group("cooks").members() == [a.node.id]
        end.set()
        world.run_for(1.0)
        assert b.node.group("cooks").members() == left
    a.node.group("cooks").join()
    ends[0].clear()
    ends[0].set()
    world.run(read(ends[0]))
    world.run_for(1.0)
    assert b.node.group("cooks").members() == [a.node.id], "it had joined besides"
    a.node.group("cooks").leave()
    assert a.node.group("cooks").members() == []


def test_ids_that_died_with_their_process_leave_the_group(world: World, start: Start) -> None:
    """Workers without a disk have another id after each start: the set grew without end."""
    a, b = start(2)
    (worker,) = world.spawn(1, names=["worker"], data=None)
    for _ in range(3):
        world.run_until(everybody_sees_everybody, within=10.0)
        worker.node.group("cooks").join()
        world.run_for(1.0)
        worker.crash()
        world.run_for(5.0)
        worker.restart()
    b.node.group("cooks").join()
    there = b.node.id
    world.run_for(1.0)
    b.crash()  # it has a disk: it may come back
    world.run_for(130.0)
    assert set(a.node.space("groups").set("cooks")) == {bytes(there)}


def test_who_was_taken_out_and_is_there_puts_itself_in_again(world: World, start: Start) -> None:
    (a,) = start(1)
    (worker,) = world.spawn(1, names=["worker"], data=None)
    world.run_until(everybody_sees_everybody, within=10.0)
    worker.node.group("cooks").join()
    world.run_for(1.0)
    with world.partition([a], [worker]):
        world.run_for(130.0)
        assert set(a.node.space("groups").set("cooks")) == set()
    world.run_until(lambda: a.node.group("cooks").members() == [worker.node.id], within=60.0)
