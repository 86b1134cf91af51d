"""A group has the members that the program wants, whatever happens to their disks and processes."""

from __future__ import annotations

import pytest

from gossamer.sim import SimNode, World


def is_listed(world: World, other: SimNode, node: SimNode) -> bool:
    world.run_for(15.0)
    return node.node.id in other.node.group("cooks").members()


@pytest.mark.parametrize("has_joined", [False, True])
def test_a_stop_ends_the_block_of_a_reader(world: World, has_joined: bool) -> None:
    other, node = world.spawn(2)

    async def read() -> None:
        async with node.node.group("cooks") as group:
            if has_joined:
                group.join()
            async for _ in group:
                pass

    reading = world.start_in(node, read())
    assert is_listed(world, other, node)
    node.stop()
    node.restart()
    assert reading.result() is None and is_listed(world, other, node) == has_joined


def test_a_leave_counts_although_the_backup_lacks_the_join(world: World) -> None:
    other, node = world.spawn(2)
    world.run_for(2.0)
    backup = node.machine.disk.copy()
    node.node.group("cooks").join()
    assert is_listed(world, other, node)
    node.kill()
    node.machine.disk.restore(backup)
    node.restart()
    node.node.group("cooks").leave()
    assert not is_listed(world, other, node)


def test_a_join_and_a_leave_are_repeated_after_the_disk_has_failed(world: World) -> None:
    other, node = world.spawn(2)
    world.run_for(2.0)
    for change in ("join", "leave"):
        with node.failing_disk():
            getattr(node.node.group("cooks"), change)()
            world.run_for(1.0)
        assert is_listed(world, other, node) == (change == "join")
